# Three replicas in Kubernetes. Bootstrap the cluster first, and give each pod its archive:
#
#   paxos init ./founding --host paxos-0.paxos --host paxos-1.paxos --host paxos-2.paxos \
#     --http 0.0.0.0:9101
#   for n in 1 2 3; do (cd founding/machine-$n && tar czf ../machine-$n.tgz *); done
#   kubectl create secret generic paxos-founding --from-file=paxos-0=founding/machine-1.tgz \
#     --from-file=paxos-1=founding/machine-2.tgz --from-file=paxos-2=founding/machine-3.tgz
#   kubectl apply -f kubernetes.yaml
#   kubectl rollout status statefulset/paxos
#   kubectl delete secret paxos-founding
#
# Do not skip the last command: a pod that loses its volume must not restart from its archive.
# For mutual TLS, add --secure to `paxos init`; the --url below then listens with TLS.
apiVersion: v1
kind: Service
metadata:
  name: paxos
  labels: {app: paxos}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # replicas must find each other before they can be ready
  selector: {app: paxos}
  ports:
    - {name: paxos, port: 7001}
    - {name: http, port: 9101}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: paxos
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: paxos}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: paxos
spec:
  serviceName: paxos
  replicas: 3
  podManagementPolicy: Parallel # no pod becomes ready until a majority is running
  selector:
    matchLabels: {app: paxos}
  template:
    metadata:
      labels: {app: paxos}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9101"
    spec:
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: paxos}
      containers:
        - name: paxos
          # Add your registry. Without a fixed tag, any pod restart could change the release.
          image: multipaxos:0.7.0
          command: [start.sh, /founding/$(POD), --url, "tcp://0.0.0.0:7001"]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          ports:
            - {name: paxos, containerPort: 7001}
            - {name: http, containerPort: 9101}
          # The HTTP endpoints start after the replica has read its log. Allow up to 30 minutes.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 5
            failureThreshold: 360
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi} # the whole state is in memory
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: founding, mountPath: /founding, readOnly: true}
      volumes:
        - name: founding
          secret:
            secretName: paxos-founding
            optional: true
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
