# The guest's shell on its second serial port. Each line of input is a script in base64.
# The answer is the script's output, and then a line with its exit code.
exec < /dev/ttyS1 > /dev/ttyS1 2>&1
stty raw -echo
export HOME=~root PATH=/opt/rafthttp/bin:$PATH
ip address add 10.0.0.1/32 dev lo  # the first host of the guides
cd /repository

# Repeat a command until it succeeds, for up to two minutes of the guest's clock.
wait_until() {
    local deadline=$((SECONDS + 120))
    until "$@"; do
        if ((SECONDS > deadline)); then
            echo "did not succeed in time: $*"
            return 1
        fi
        sleep 1
    done
}
export -f wait_until

echo '@@exit 0'
while read -r script; do
    bash -e -o pipefail -c "$(base64 -d <<< "$script")" < /dev/null 2>&1 | cat
    printf '\n@@exit %s\n' "${PIPESTATUS[0]}"
done
