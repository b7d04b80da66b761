# The shop on three machines, which are containers with systemd as PID 1 and an SSH server.
MACHINES=(a b c)
on() { docker exec --workdir /opt/src/examples/deploy "$1.example" bash -ec "$2"; }
paxos() { on a "set -a; . /etc/paxos/paxos.env; /opt/paxos/bin/paxos $*"; }
save_logs() { for machine in "${MACHINES[@]}"; do on "$machine" 'journalctl --no-pager'; done; }

on_all() {
    local machine job jobs=()
    for machine in "${MACHINES[@]}"; do
        on "$machine" "$1" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done
}

step "install the wheel, and boot the machines"
export PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
python -m venv /opt/paxos
/opt/paxos/bin/pip wheel --no-deps --wheel-dir /dist /repository
/opt/paxos/bin/pip install /dist/*.whl fastapi uvicorn
follow secret /repository/examples/deploy
mkdir -p /root/.ssh
ssh-keygen -q -N '' -f /root/.ssh/id_ed25519
cp /root/.ssh/{id_ed25519.pub,authorized_keys}
echo "*.example $(</root/.ssh/id_ed25519.pub)" >/root/.ssh/known_hosts
install -d -m 777 /mnt/archive
docker network create machines
for machine in "${MACHINES[@]}"; do
    # The privileges are those of the sandbox's user namespace. LoadCredential= needs shared mounts, which
    # systemd sets up on a real machine, but not in a container.
    docker run --detach --pull never --{name,hostname}="$machine.example" --network machines \
        --privileged --cgroupns private --tmpfs /run --env container=docker \
        -v /usr:/usr:ro -v /opt/paxos:/opt/paxos:ro -v /repository:/opt/src:ro -v /root/.ssh:/root/.ssh:ro \
        -v "$SHOP:/srv/release:ro" -v /mnt/archive:/mnt/archive python:3.15-slim sh -c "
            echo $machine.example >/etc/hostname; systemd-machine-id-setup; systemd-sysusers
            mount --make-rshared /
            umount -R /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup; exec /usr/lib/systemd/systemd"
    docker inspect --format "{{.NetworkSettings.Networks.machines.IPAddress}} $machine.example" "$machine.example" >>/etc/hosts
    retry on "$machine" 'systemd-run -p RuntimeDirectory=sshd /usr/sbin/sshd -D -f /dev/null -h /root/.ssh/id_ed25519'
done

step "standalone replicas"
on_all "mkdir -p /etc/systemd/system; cp -r . /root/deploy; cd /root/deploy
    sed -i \"/^PAXOS_URL/s/a.example/\$HOSTNAME/\" paxos.env
    $(manual systemd-install)
    $(manual systemd-start)"
on a "$(manual systemd-bootstrap)"
on_all 'systemctl start paxos'
paxos config put fps 25
/repository/examples/deploy/rollout.sh systemd 'systemctl restart paxos' {a,b,c}.example
prints '25$' paxos config get fps
report=$(paxos doctor || true) # it fails for a busy machine too
prints 'addresses +ok.*disk of node' echo "$report"
on_all 'systemctl disable --now paxos; rm -r /var/lib/paxos'

step "start the shop, with an archive in a directory"
on_all "echo PAXOS_ARCHIVE=/mnt/archive >>/etc/paxos/paxos.env
    sed -i 's/^# ReadWritePaths/ReadWritePaths/' /etc/systemd/system/paxos.service
    $(manual systemd-shop)
    $(manual systemd-start)
    systemctl start paxos
    curl --fail --silent 127.0.0.1:8000/orders"
start_customer {a,b,c}.example:8000

step "a broken release stops at the first replica"
break_code
process=$(on b 'systemctl show --property MainPID paxos')
prints 'rollout stopped.*a.example' fails follow systemd-rollout /repository/examples/deploy
[[ $(on b 'systemctl show --property MainPID paxos') == "$process" ]]
repair_code

step "roll out a migration"
add_migration
follow systemd-rollout /repository/examples/deploy
retry prints 'version 3 in force' paxos status --check

step "lose a volume"
on b 'systemctl kill --signal KILL paxos; systemctl stop paxos; rm -r /var/lib/paxos; systemctl start paxos'
retry is_replaced paxos
check_orders
prints . ls /mnt/archive
