# Write a backup to $BACKUPS/CLUSTER_ID/TIME.tar.gz, and keep the newest $KEEP of that cluster.
# A cluster that has lost all its volumes begins again with another id, so its empty backups
# displace none that has the data.
# The chart, systemd and Compose all run this script. Give each host a $BACKUPS of its own.
set -eu
if ! [ "$KEEP" -ge 1 ] 2> /dev/null; then
    echo "The number of backups to keep must be 1 or more, not '$KEEP'. No backup was written" >&2
    exit 2
fi
mkdir -p "$BACKUPS"
cd "$BACKUPS"
new=.rafthttp-unchecked
rm -f "$new" "$new".*.partial  # of a job that was killed
rafthttp backup "$new"
description=$(rafthttp inspect "$new")
cluster=$(echo "$description" | sed -n 's/^cluster  *//p')
file=./${cluster:?}/$(date -u +%Y-%m-%dT%H-%M-%SZ).tar.gz
mkdir -p "./$cluster"
mv "$new" "$file"
sync "./$cluster" .
echo "Checked it, and moved it to $BACKUPS/${file#./}"

# Only files with this script's names count. The new one always stays: after the clock was set
# back, it has an old name.
list_earlier_backups() {
    pair='[0-9][0-9]'
    for old in "./$cluster"/$pair$pair-$pair-${pair}T$pair-$pair-${pair}Z.tar.gz; do
        if [ "$old" != "$file" ] && [ -f "$old" ] && [ ! -L "$old" ]; then
            echo "$old"
        fi
    done
}
list_earlier_backups | sort -r | tail -n "+$KEEP" | while read -r old; do
    rm -v "$old"
done
