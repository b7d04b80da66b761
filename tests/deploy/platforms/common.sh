# What all scenarios share. It runs in the sandbox, and starts Docker. Any failing command ends the run.
set -Eeuo pipefail
HERE=$PWD SHOP=/repository/examples/shop
exec 3>&1 >/var/log/scenario.log 2>&1
trap 'echo "failed: $BASH_COMMAND (${BASH_SOURCE:-}:$LINENO)" >&2' ERR
trap '(($? == 0)) || { tail -n 30 /var/log/scenario.log >&3; save_logs >/var/log/replicas.log 2>&1; }' EXIT

save_logs() { :; }

step() {
    echo "$1" >/run/step.new && mv /run/step.new /run/step
    printf '%5d s  %s\n' $SECONDS "$1" >&3
    echo "=== $(date +%T) $1"
}

daemon() { "$@" >"/var/log/$1.log" 2>&1 & }

retry() {
    local deadline=$((SECONDS + 240))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 2
    done
}

fails() { ! "$@"; }

# prints PATTERN COMMAND...: the command succeeds, and its output matches
prints() {
    local output status=0
    output=$("${@:2}" 2>&1) || status=$?
    echo "$output"
    ((status == 0)) && [[ $output =~ $1 ]]
}

# manual NAME: print the commands of the block in docs/operate/deploy.md whose comment ends with this name
manual() {
    sed -n "/make platforms runs it as $1 -->/,/^\`\`\`\$/s/^\\$ //p" /repository/docs/operate/deploy.md | grep .
}

# follow NAME DIRECTORY: run those commands
follow() {
    local commands
    commands=$(manual "$1") && (cd "$2" && bash -exc "$commands")
}

# The migration is not idempotent, so customer.py can tell how often it has run.
add_migration() {
    sed -i 's/version=2/version=3, migrate={3: add_fee}/' "$SHOP/shop.py"
    cat >>"$SHOP/shop.py" <<'PYTHON'


def add_fee(shop: Shop, at: paxos.Stamp) -> None:
    for order in shop.orders.values():
        order.cents += 1
PYTHON
}

break_code() { echo 'raise RuntimeError("a broken release")' >>"$SHOP/app.py"; }
repair_code() { sed -i '$d' "$SHOP/app.py"; }

# is_replaced PAXOS...: node 4 votes in the place of a lost node
is_replaced() { prints $'\n4 +voter' "$@" member list && "$@" status --check; }

start_customer() {
    python -u "$HERE/customer.py" "$@" >&3 2>&3 &
    customer=$!
}

check_orders() {
    step "check the orders"
    kill $customer
    wait $customer
}

step "start Docker"
mkdir -p /etc/containerd
cat >/etc/containerd/config.toml <<'TOML'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:1"
  restrict_oom_score_adj = true
  disable_apparmor = true
  disable_hugetlb_controller = true
  cni = {bin_dir = "/usr/lib/cni"}
TOML
daemon containerd
retry ctr version
daemon dockerd --containerd /run/containerd/containerd.sock --exec-opt native.cgroupdriver=cgroupfs
retry docker version
tar -rf /base.tar -C / ./wheels
docker import -c 'ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels PATH=/usr/sbin:/usr/bin' /base.tar python:3.15-slim
