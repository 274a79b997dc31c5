# These lines continue a ClusterConfiguration. The suite runs the DNS server and kube-proxy as plain processes, because a pod with
# kube-proxy would be privileged.
kubernetesVersion: KUBERNETES_VERSION
controlPlaneEndpoint: 10.0.0.254:6443
dns: {disabled: true}
proxy: {disabled: true}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
# The preflight checks look at the machine's kernel and services, which are not the node's.
skipPhases: [preflight]
nodeRegistration: {taints: []}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
clusterDNS: [10.0.0.254]
oomScoreAdj: 0
makeIPTablesUtilChains: false
# The swap space and the disk are the machine's, so the kubelet must not judge them.
failSwapOn: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
