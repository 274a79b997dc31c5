# A Kubernetes control plane that keeps its data in Quorate:
#   kubeadm init --config kubeadm.yaml
#
# Replace the addresses with those of your members, which run outside this Kubernetes cluster. The three files are those
# that `quorate cert user` writes: copy them to /etc/quorate/pki on each control plane node.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  external:
    endpoints:
      - https://10.0.0.1:2379
      - https://10.0.0.2:2379
      - https://10.0.0.3:2379
    caFile: /etc/quorate/pki/ca.crt
    certFile: /etc/quorate/pki/client.crt
    keyFile: /etc/quorate/pki/client.key
apiServer:
  extraArgs:
    # The API server may not compact without the role root. So the members need a retention, as `quorate init` gives them.
    - {name: etcd-compaction-interval, value: "0"}
