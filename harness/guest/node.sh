# Make the guest a Kubernetes cluster of one node. harness/guest/node.py has written /kubernetes.
# The kubelet, containerd, kube-proxy and CoreDNS are real. Volumes are local directories.
cd /kubernetes
modprobe -a overlay br_netfilter nf_conntrack
ip route add 10.2.0.0/24 dev lo src 10.0.0.1  # so that the node itself reaches Services
sysctl -q net.ipv4.ip_forward=1

start() {  # PROGRAM ARGUMENT...
    systemd-run --quiet --unit "$1" --same-dir --setenv GOGC=400 "/usr/local/bin/$1" "${@:2}"
}

mkdir -p /etc/containerd /etc/cni/net.d ~/.kube
cat > /etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.com/pause:1"
cni.bin_dir = "/kubernetes/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.SystemdCgroup = true
END
cat > /etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
    "type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
    "ipam": {"type": "host-local", "subnet": "10.1.0.0/24"}
}]}
END
systemctl restart containerd
ctr --namespace k8s.io images import images.tar

token="$(head -c 16 /dev/urandom | base64)"
echo "$token,admin,admin,system:masters" > tokens.csv
cat > ~/.kube/config <<END
apiVersion: v1
kind: Config
current-context: guest
contexts: [{name: guest, context: {cluster: guest, user: admin}}]
clusters: [{name: guest, cluster: {server: "https://10.0.0.1:6443", certificate-authority: $PWD/ca.crt}}]
users: [{name: admin, user: {token: "$token"}}]
END
cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: systemd
clusterDNS: [10.0.0.1]
clusterDomain: cluster.local
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}  # the guest has no network
authorization: {mode: AlwaysAllow}
END
cat > Corefile <<END
cluster.local {
    errors
    kubernetes cluster.local {
        kubeconfig $HOME/.kube/config guest
    }
    cache 30
}
END

start etcd --data-dir etcd --logger zap --log-level warn
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.0.0.1 \
    --service-cluster-ip-range 10.2.0.0/24 --authorization-mode RBAC --token-auth-file tokens.csv \
    --tls-cert-file server.crt --tls-private-key-file server.key \
    --service-account-key-file server.key --service-account-signing-key-file server.key \
    --service-account-issuer https://kubernetes.default.svc --kubelet-preferred-address-types InternalIP
wait_until curl --fail --silent --cacert ca.crt https://10.0.0.1:6443/readyz
start kube-controller-manager --kubeconfig ~/.kube/config --leader-elect=false --secure-port 0 --root-ca-file ca.crt
start kube-scheduler --kubeconfig ~/.kube/config --leader-elect=false --secure-port 0
start kubelet --kubeconfig ~/.kube/config --config kubelet.yaml --node-ip 10.0.0.1
start kube-proxy --kubeconfig ~/.kube/config --cluster-cidr 10.1.0.0/24
start coredns -conf Corefile

{
    cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    for number in {1..6}; do
        mkdir -p "/volumes/$number"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  storageClassName: local
  accessModes: [ReadWriteOnce]
  capacity: {storage: 10Gi}
  local: {path: /volumes/$number}
  nodeAffinity:
    required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]]}
END
    done
} | kubectl create --validate=false -f -
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
wait_until kubectl get serviceaccount/default node/guest
kubectl wait --for=condition=Ready --timeout=5m node/guest
