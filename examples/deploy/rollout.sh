#!/bin/bash
# Restarts the replicas one at a time, each only while the cluster can spare it; see docs/operate/deploy.md.
set -euo pipefail
TIMEOUT=${TIMEOUT:-300}

usage() {
    cat >&2 <<EOF
usage: $0 compose                  build, and recreate the services node-*
       $0 kubernetes STATEFULSET   recreate its pods from the applied manifest
       $0 systemd COMMAND HOST...  run COMMAND on each host, with ssh
Each wait lasts up to TIMEOUT=$TIMEOUT seconds.
EOF
    exit 2
}

case ${1:-} in
compose)
    (($# == 1)) || usage
    docker compose build
    replicas=$(docker compose config --services | sed -n '/^node-/p' | sort)
    is_ready() { [[ $(docker compose ps --format '{{.Health}}' "$1") == healthy ]]; }
    check() { docker compose exec -T "$1" paxos status --check; }
    restart() { docker compose up --detach --no-deps --force-recreate "$1"; }
    log_command="docker compose logs %s"
    ;;
kubernetes)
    (($# == 2)) || usage
    count=$(kubectl get statefulset "$2" --output 'jsonpath={.spec.replicas}')
    replicas=$(while ((count--)); do echo "$2-$count"; done)
    is_ready() { kubectl wait --for=condition=Ready --timeout=0 "pod/$1"; }
    check() { kubectl exec "$1" -- paxos status --check; }
    restart() { kubectl delete pod "$1"; }
    log_command="kubectl logs %s"
    ;;
systemd)
    (($# >= 3)) || usage
    command=$2 replicas=${*:3}
    is_ready() { ssh "$1" systemctl is-active paxos; }
    # Not a shell's `.`, which parses the file differently.
    check() { ssh "$1" systemd-run --quiet --pipe --collect -p EnvironmentFile=/etc/paxos/paxos.env /opt/paxos/bin/paxos status --check; }
    restart() { timeout --foreground "$TIMEOUT" ssh "$1" "$command"; }
    log_command="ssh %s journalctl -u paxos"
    ;;
*) usage ;;
esac

stop() {
    echo "rollout stopped: $1" >&2
    exit 1
}

# wait_for DESCRIPTION COMMAND...
wait_for() {
    local output deadline=$((SECONDS + TIMEOUT))
    echo "waiting up to $TIMEOUT s for $1"
    until output=$("${@:2}" 2>&1 </dev/null); do
        ((SECONDS < deadline)) || stop "waited $TIMEOUT s for $1. Read the replicas' logs."$'\n'"$output"
        sleep 2
    done
}

replace() {
    echo "restarting $1 (its log: ${log_command/\%s/$1})"
    restart "$1" || stop "$1 did not restart. Read its log."
    wait_for "$1 to be ready" is_ready "$1"
}

[[ $replicas ]] || stop "found no replicas"
ready='' unready=''
for replica in $replicas; do
    if is_ready "$replica" >/dev/null 2>&1; then
        ready+=" $replica"
    elif (($? == 255)); then
        stop "ssh cannot reach $replica, so nothing was restarted."
    elif [[ $unready ]]; then
        stop "neither $unready nor $replica is ready, so nothing was restarted. Read their logs."
    else
        unready=$replica
    fi
done

# After a failed rollout, the cluster is unhealthy until that replica has working code again.
[[ -z $unready ]] || replace "$unready"
for replica in $ready; do
    wait_for "a healthy cluster" check "$replica"
    replace "$replica"
done
wait_for "a healthy cluster" check "$replica"
echo "rollout complete"
