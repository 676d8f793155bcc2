# Three processes of the service, for a Kubernetes of ONE NODE. They share a SQLite file, so they must run on one
# machine, and a drain of that machine stops the service. With a database server, leave out the volume and the affinity,
# and add the PodDisruptionBudget and the topologySpreadConstraints of docs/kubernetes.md, which explains the parts.
#
#   kubectl create secret generic users --from-literal=secret=$(openssl rand -hex 32)
#   kubectl apply -f kubernetes.yaml
#
# To rotate the secret as in docs/security.md, set the Secret's keys "secret" and "alternate" before each
# `kubectl rollout restart deploy/users`.
apiVersion: v1
kind: Service # for users
metadata: {name: users}
spec:
  selector: {app: users}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: v1
kind: Service # for the pods: its name stands for the addresses of all of them
metadata: {name: users-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # a pod waits for this name to list it or a peer, and is not ready until then
  selector: {app: users}
  ports: # plain TCP, which a service mesh does not parse
    - {name: tcp-gossip, port: 7946, appProtocol: tcp}
    - {name: tcp-peers, port: 7947, appProtocol: tcp}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy # the status page has no login, shows keys and removes them: other pods must not reach it
metadata: {name: users}
spec:
  podSelector: {matchLabels: {app: users}}
  policyTypes: [Ingress]
  ingress: # Istio's ambient mode needs more: see "Service meshes" in docs/kubernetes.md
    - from: [{podSelector: {matchLabels: {app: users}}}]
    - from: [{podSelector: {matchLabels: {users-client: "true"}}}] # jobs that call Dial; never give them the label app: users
      ports: [{port: peers}]
    - ports: [{port: http}]
    - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
      ports: [{port: ops}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: users}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: users}
spec:
  replicas: 3
  progressDeadlineSeconds: 600 # longer than a pod may wait for DNS
  selector: {matchLabels: {app: users}}
  template:
    metadata:
      labels: {app: users}
      annotations: # gossip and peers go around the sidecar of Istio or Linkerd, if there is one
        traffic.sidecar.istio.io/excludeInboundPorts: "7946,7947"
        traffic.sidecar.istio.io/excludeOutboundPorts: "7946,7947"
        config.linkerd.io/skip-inbound-ports: "7946,7947"
        config.linkerd.io/skip-outbound-ports: "7946,7947"
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      terminationGracePeriodSeconds: 50 # preStop, 1 to 15 s for Run, then open requests
      containers:
        - name: users
          image: example.com/users:1 # built from the Dockerfile beside this file
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: PEERCACHE_SECRET, valueFrom: {secretKeyRef: {name: users, key: secret}}}
            - {name: PEERCACHE_ALTERNATE_SECRET, valueFrom: {secretKeyRef: {name: users, key: alternate, optional: true}}}
            - {name: PEERCACHE_CLUSTER, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: ADDR, value: ":8080"}
            - {name: PEERS, value: ":7947"} # at POD_IP
            - {name: SEEDS, value: users-peers}
            - {name: OPS, value: ":6060"} # kubectl port-forward deploy/users 6060, then /debug/peercache/
            - {name: DB, value: /data/users.db}
            - {name: CACHE_MIB, value: "128"} # NodeOptions.MaxBytes: half of the limit below, which is safe only with GOMEMLIMIT
            - {name: GOMEMLIMIT, value: 230MiB} # nine tenths of the limit below
          ports:
            - {name: http, containerPort: 8080}
            - {name: ops, containerPort: 6060}
            - {name: gossip, containerPort: 7946} # UDP too; do not list it twice: kubectl apply merges by number
            - {name: peers, containerPort: 7947}
          readinessProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 1} # not fit for a liveness or startup probe
          lifecycle: {preStop: {sleep: {seconds: 15}}} # until no requests come: only then SIGTERM
          resources: {requests: {cpu: 200m, memory: 256Mi}, limits: {memory: 256Mi}}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: users}}]
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: users}}, topologyKey: kubernetes.io/hostname}
