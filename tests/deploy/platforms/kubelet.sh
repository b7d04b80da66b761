# One Kubernetes node with a real kubelet and kube-proxy, and CoreDNS with kubeadm's cache of 30 s.

save_logs() {
    kubectl get pods,events --all-namespaces --output wide
    kubectl logs --selector app --prefix --timestamps --tail 2000
}

# There is no registry.
push() { docker save "$@" | ctr --namespace k8s.io images import -; }

# The only edits of a manifest: its pods may share the one node, and never pull an image.
fit_to_sandbox() {
    kubectl apply --dry-run=server --validate=strict -f "$1"
    sed -i -e '/^      affinity:/,/^      containers:/{/containers:/!d}' \
        -e '/^          image: /a\          imagePullPolicy: Never' "$1"
}

start_kubernetes() {
    step "start Kubernetes"
    mkdir -p /etc/kubernetes /etc/cni/net.d /root/.kube
    cd /etc/kubernetes
    docker build -t localhost/pause:1 - <<<$'FROM python:3.15-slim\nENTRYPOINT ["sleep", "infinity"]'
    push localhost/pause:1 "$@"
    cat >/etc/cni/net.d/pods.conflist <<'JSON'
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0",
 "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.88.0.0/24"}}]}
JSON
    iptables -P FORWARD ACCEPT
    ip route add 10.96.0.0/24 dev host # the Services
    openssl genrsa -out accounts.key 2048
    echo 'test,admin,1,system:masters' >tokens
    kubectl config set-cluster sandbox --server https://127.0.0.1:6443 --insecure-skip-tls-verify
    kubectl config set-credentials admin --token test
    kubectl config set-context sandbox --cluster sandbox --user admin
    kubectl config use-context sandbox
    cat >kubelet.yaml <<'YAML'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.99.0.1]
clusterDomain: cluster.local
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
localStorageCapacityIsolation: false
YAML
    cat >Corefile <<'COREFILE'
.:53 {
    bind 10.99.0.1
    kubernetes cluster.local {
        kubeconfig /root/.kube/config sandbox
        ttl 30
    }
    cache 30
    loadbalance
}
COREFILE
    daemon etcd --data-dir /run/etcd
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.99.0.1 \
        --cert-dir certificates --token-auth-file tokens --service-cluster-ip-range 10.96.0.0/24 \
        --service-account-{,signing-}key-file=accounts.key --service-account-issuer https://sandbox \
        --disable-admission-plugins ServiceAccount
    retry kubectl get namespace default
    local config=--kubeconfig=/root/.kube/config number
    daemon kube-controller-manager $config --leader-elect=false --secure-port 0
    daemon kube-scheduler $config --leader-elect=false --secure-port 0
    daemon kubelet $config --config kubelet.yaml --node-ip 10.99.0.1
    # With zeros, it leaves the kernel's settings alone.
    daemon kube-proxy $config --oom-score-adj=0 --conntrack-{max-per-core,tcp-timeout-{established,close-wait}}=0
    daemon coredns
    for number in 1 2 3 4; do
        mkdir -p /volumes/$number/lost+found
        kubectl apply -f - <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /volumes/$number}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]
YAML
    done
    retry kubectl wait --for=condition=Ready node/sandbox
}

wait_for_pods() { kubectl wait --for=jsonpath='{.status.readyReplicas}'=3 --timeout=5m "statefulset/$1"; }
