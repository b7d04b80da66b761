# The shop in Kubernetes. Orders go through its Service.
. ./kubelet.sh
paxos() { kubectl exec shop-0 -- paxos "$@"; }

# The request that `kubectl drain` repeats until the disruption budget allows it.
evict() {
    kubectl create --raw "/api/v1/namespaces/default/pods/$1/eviction" -f - \
        <<<'{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'"$1"'"}}'
}

# By IP address, so that it leaves the DNS cache as it is.
find_leader() {
    for leader in shop-{0,1,2}; do
        address=$(kubectl get pod $leader --output 'jsonpath={.status.podIP}')
        [[ $(curl --silent --max-time 5 "$address:9101/metrics") =~ $'\npaxos_is_leader 1' ]] && return
    done
    return 1
}

step "build"
follow image /repository
follow shop-image "$SHOP/deploy"
add_migration
docker build -t shop:2 -f "$SHOP/deploy/Dockerfile" "$SHOP"
start_kubernetes shop:1 shop:2

step "start the shop"
cd "$SHOP/deploy"
fit_to_sandbox kubernetes.yaml
follow secret .
follow kubernetes-start .
service=$(kubectl get service shop-web --output 'jsonpath={.spec.clusterIP}'):8000
retry curl --fail --silent --max-time 5 "$service/orders"
start_customer "$service"

step "a missing image stops at the first replica"
sed -i 's/image: shop:.*/image: shop:missing/' kubernetes.yaml
TIMEOUT=10 prints 'rollout stopped.*shop-2' fails follow kubernetes-rollout .
prints 'disruption budget' fails evict shop-0

step "roll out a migration"
sed -i 's/image: shop:.*/image: shop:2/' kubernetes.yaml
follow kubernetes-rollout .
retry prints 'version 3 in force' paxos status --check

step "lose a volume"
kubectl delete pvc data-shop-1 --wait=false
kubectl delete pod shop-1 --now
retry is_replaced paxos
wait_for_pods shop

# The hardest order: the leader goes as soon as the previous pod is ready, so that pod must vote at
# once, and may have to lead. Every third drain takes a follower, so that all pods get their turn.
pod=''
for number in {1..10}; do
    retry find_leader
    if ((number % 3 == 1)); then
        pod=$(printf '%s\n' shop-{0,1,2} | grep -vx -m 1 -e "$leader" -e "$pod") role=follower
    else
        pod=$leader role=leader
    fi
    step "drain $number: $pod, $role"
    retry evict "$pod"
    kubectl wait --for=jsonpath='{.status.readyReplicas}'=2 --timeout=1m statefulset/shop
    wait_for_pods shop
done
check_orders
paxos status --check
