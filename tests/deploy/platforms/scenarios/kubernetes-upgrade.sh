# Standalone replicas from the manifest of the previous release get today's, while a client in another namespace writes.
. ./kubelet.sh
paxos() { kubectl exec paxos-0 -- paxos "$@"; }
elsewhere() { kubectl --namespace other exec client -- "$@"; }
identity() { paxos status --json | grep -oE '"(cluster_id|incarnation)": *[^,]+' | sort -u; }

step "build"
follow image /repository
image=$(sed -n 's/^ *image: //p' /repository/examples/deploy/kubernetes.yaml)
version=$(basename /released/*.whl | cut -d - -f 2)
docker build -t "multipaxos:$version" -f - /released <<DOCKERFILE
FROM $image
USER 0
COPY *.whl /
RUN pip install /*.whl
USER 10001
DOCKERFILE
start_kubernetes "multipaxos:$version" "$image"

step "start $version"
fit_to_sandbox /released/examples/deploy/kubernetes.yaml
kubectl apply -f /released/examples/deploy/kubernetes.yaml
kubectl create namespace other
kubectl --namespace other run client --image "$image" --image-pull-policy Never -- sleep infinity
wait_for_pods paxos
retry paxos status --check
prints "$version" paxos --version
paxos config put fps 25
before=$(identity)
elsewhere python -c "$(<"$HERE/counter.py")" tcp://paxos.default:7001 /tmp/stop >&3 2>&3 &
counter=$!

step "apply today's manifest in plaintext, and roll it out"
cd /repository/examples/deploy
fit_to_sandbox kubernetes.yaml
follow secret .
kubectl create secret generic paxos-secret --from-file=private/paxos.secret
kubectl apply -f kubernetes.yaml
kubectl set env statefulset/paxos PAXOS_PLAINTEXT=1 PAXOS_SECRET_FILE-
./rollout.sh kubernetes paxos
for pod in paxos-{0,1,2}; do prints "${image#*:}" kubectl exec $pod -- paxos --version; done
[[ $(identity) == "$before" ]]
prints '^25$' paxos config get fps
elsewhere touch /tmp/stop
wait $counter

step "add the secret, and end plaintext"
for change in PAXOS_SECRET_FILE=/secret/paxos.secret PAXOS_PLAINTEXT-; do
    kubectl set env statefulset/paxos $change
    ./rollout.sh kubernetes paxos
done
fails elsewhere paxos config get fps --endpoints tcp://paxos.default:7001
kubectl --namespace other exec --stdin client -- sh -c 'cat >/tmp/secret' <private/paxos.secret
elsewhere() { kubectl --namespace other exec client -- env PAXOS_SECRET_FILE=/tmp/secret "$@"; }

step "commands from another namespace"
for host in paxos.default{,.svc.cluster.local} paxos-{0,1,2}.paxos.default; do
    elsewhere paxos config put host $host --endpoints "tcp://$host:7001"
done
for command in 'status --check' 'member list' 'transfer-leader --to '{1,2} snapshot 'backup /tmp/backup' upgrade; do
    elsewhere paxos $command --endpoints tcp://paxos.default:7001
done
