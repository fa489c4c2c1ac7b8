#!/bin/sh
# Replace the members' pods one at a time, each only while all members are ready.
# Arguments, such as `--namespace NAME`, are passed to kubectl. See README.md.
set -eu
name=rafthttp
replicas=$(kubectl "$@" get "statefulset/$name" -o 'jsonpath={.spec.replicas}')
pods=$(seq -f "pod/$name-%g" 0 $((replicas - 1)))

wait_for_all() {
    failures=0
    # With a timeout of 0, kubectl looks at each pod once, however slowly the API server answers.
    until kubectl "$@" wait --for=condition=Ready --timeout=0 $pods; do
        failures=$((failures + 1))
        if [ "$failures" -ge 150 ]; then
            echo "Stopped, because a member is not ready. Repair it, and run this again." >&2
            exit 1
        fi
        sleep 5
    done
}

for pod in $pods; do
    wait_for_all "$@"
    kubectl "$@" delete "$pod"
done
wait_for_all "$@"
