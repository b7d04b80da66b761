# Three replicas in Kubernetes. They need the Secret paxos-secret, and at the first start, one
# `kubectl exec paxos-0 -- paxos bootstrap`; see docs/operate/deploy.md.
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
  podManagementPolicy: Parallel # the cluster forms only once every pod is running
  # With Parallel, a rolling update stops a healthy pod even while another is down. Use rollout.sh.
  updateStrategy: {type: OnDelete}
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
          image: multipaxos:2.0.0
          command: [paxos, serve, --log-format, json]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: PAXOS_DATA, value: /data}
            # A volume remembers its URL, so keep this once the cluster exists.
            - {name: PAXOS_URL, value: "tcp://$(POD).paxos:7001"}
            - {name: PAXOS_LISTEN, value: "tcp://[::]:7001"}
            - {name: PAXOS_HTTP, value: "[::]:9101"}
            - name: PAXOS_PEERS
              value: tcp://paxos-0.paxos:7001,tcp://paxos-1.paxos:7001,tcp://paxos-2.paxos:7001
            - {name: PAXOS_SECRET_FILE, value: /secret/paxos.secret}
            # After the first start, set the ID from `paxos status --json`:
            # - {name: PAXOS_CLUSTER, value: ""}
            # Continuous backup. After the first start, the second line restores it if all volumes are lost:
            # - {name: PAXOS_ARCHIVE, value: "s3://bucket/shop"}
            # - {name: PAXOS_RESTORE, value: latest}
            # Certificates can replace the secret and its volume.
            # Mutual TLS with one bundle from `paxos cert init --shared ca`, after
            # `kubectl create secret generic paxos-tls --from-file=ca/tls/node-any.pem`:
            # - {name: PAXOS_TLS_CERT, value: /tls/node-any.pem}
            # Mutual TLS with cert-manager:
            # - {name: PAXOS_TLS_CERT, value: /tls/tls.crt}
            # - {name: PAXOS_TLS_KEY, value: /tls/tls.key}
            # - {name: PAXOS_TLS_CA, value: /tls/ca.crt}
            # - {name: PAXOS_TLS_NAMES, value: "*.paxos=node any"}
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
            # A new pod has a new address. Until DNS caches have dropped the old one, peers and clients
            # cannot connect to it, so no other pod may stop. Allow your cache's lifetime plus 10 s.
            initialDelaySeconds: 40
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi} # twice the replica's usual memory, plus 150 MiB
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: secret
          secret:
            # kubectl create secret generic paxos-secret --from-file=private/paxos.secret
            secretName: paxos-secret
            defaultMode: 0440 # the replica reads it through fsGroup
        - name: tls
          secret:
            secretName: paxos-tls
            optional: true
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
