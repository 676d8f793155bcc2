# What the trials expect of a cluster: CoreDNS under the names that kubeadm and kind give it, and a volume for the example.
kind: ConfigMap
apiVersion: v1
metadata: {name: coredns, namespace: kube-system}
data:
  # There is no upstream name server. The template says what it would say: that a name such as "users-peers." does not exist.
  Corefile: |
    cluster.local:1053 {
        ready
        cache 30
        kubernetes {
            ttl 30
        }
    }
    .:1053 {
        template IN ANY {
            rcode NXDOMAIN
        }
    }
---
kind: ServiceAccount
apiVersion: v1
metadata: {name: coredns, namespace: kube-system}
---
kind: ClusterRoleBinding
apiVersion: rbac.authorization.k8s.io/v1
metadata: {name: coredns}
roleRef: {kind: ClusterRole, name: view, apiGroup: rbac.authorization.k8s.io}
subjects: [{kind: ServiceAccount, name: coredns, namespace: kube-system}]
---
kind: Deployment
apiVersion: apps/v1
metadata: {name: coredns, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: kube-dns}}
  template:
    metadata: {labels: {k8s-app: kube-dns}}
    spec:
      serviceAccountName: coredns
      dnsPolicy: Default
      containers:
        - name: coredns
          image: peercache.test/coredns:current
          args: [-conf, /config/Corefile]
          readinessProbe: {httpGet: {path: /ready, port: 8181}, periodSeconds: 1, timeoutSeconds: 10}
          volumeMounts: [{name: config, mountPath: /config}]
      volumes: [{name: config, configMap: {name: coredns}}]
---
kind: Service
apiVersion: v1
metadata: {name: kube-dns, namespace: kube-system}
spec:
  clusterIP: 10.78.0.10
  selector: {k8s-app: kube-dns}
  ports:
    - {name: udp, protocol: UDP, port: 53, targetPort: 1053}
    - {name: tcp, protocol: TCP, port: 53, targetPort: 1053}
---
kind: PersistentVolume
apiVersion: v1
metadata: {name: example}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  local: {path: /var/lib/volume}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node1]}]}]
