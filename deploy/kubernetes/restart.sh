#!/bin/sh
# Replace the members' pods one at a time, each only while all members are ready.
# Arguments, such as `--namespace NAME`, are passed to kubectl. See docs/how-to/operating/kubernetes.md.
set -eu
name=rafthttp
replicas=$(kubectl "$@" get "statefulset/$name" -o 'jsonpath={.spec.replicas}')
pods=$(seq -f "pod/$name-%g" 0 $((replicas - 1)))

wait_for_all() {
    failures=0
    # `kubectl wait` fails at once for a pod that has not been created again yet.
    until kubectl "$@" wait --for=condition=Ready --timeout=5s $pods; do
        failures=$((failures + 1))
        if [ "$failures" -ge 120 ]; then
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
