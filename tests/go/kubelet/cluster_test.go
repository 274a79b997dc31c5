package kubelet

import (
	"fmt"
	"os"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// stacked begins a configuration of kubeadm in which each control plane node runs a member of etcd.
const stacked = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n"

// A cluster is a set of nodes with the workstation that manages them.
type cluster struct {
	*workstation
	nodeCount int
	// kubeadm has the images that kubeadm asks for, such as "etcd".
	kubeadm     map[string]image
	isExplained bool
}

// newCluster boots the nodes, of which the first ones get the images of a control plane. It starts no Kubernetes.
func newCluster(t *testing.T, nodeCount, controlPlaneCount int) *cluster {
	w := newWorkstation(t)
	c := &cluster{workstation: w, nodeCount: nodeCount, kubeadm: w.kubeadmImages()}
	w.startNetwork()
	w.installNodePrograms()
	startBalancer(t, controlPlaneCount)

	for number := 1; number <= nodeCount; number++ {
		w.startNode(number, nodeCount, c.kubeadm["pause"])
		if number <= controlPlaneCount {
			w.load(nodeName(number), c.kubeadm["etcd"], c.kubeadm["kube-apiserver"], c.kubeadm["kube-controller-manager"],
				c.kubeadm["kube-scheduler"])
		}
	}
	t.Cleanup(func() {
		if t.Failed() && !c.isExplained {
			c.explainFailure()
		}
	})
	return c
}

func (c *cluster) loadEverywhere(images ...image) {
	for number := 1; number <= c.nodeCount; number++ {
		c.load(nodeName(number), images...)
	}
}

// configure completes a ClusterConfiguration, and leaves it as kubeadm.yaml on the first node.
func (c *cluster) configure(beginning string) {
	rest := strings.ReplaceAll(read(c.t, "testdata/kubeadm.yaml"), "KUBERNETES_VERSION", c.run("kubeadm version -o short"))
	c.write("nodes/node1/root/root/kubeadm.yaml", beginning+rest)
}

// initStacked starts a control plane with etcd on the first node.
func (c *cluster) initStacked() {
	c.configure(stacked)
	c.run("ssh node1 kubeadm init --config kubeadm.yaml")
	c.fetchCredentials()
}

func (c *cluster) fetchCredentials() { c.run("ssh node1 cat /etc/kubernetes/admin.conf > kubeconfig") }

// join adds a worker, or what the flags ask for.
func (c *cluster) join(node, flags string) {
	c.run(`ssh %s "$(ssh node1 kubeadm token create --print-join-command)" --skip-phases=preflight %s`, node, flags)
}

func (c *cluster) joinControlPlane(node string) {
	c.run(`ssh node1 'cd /etc/kubernetes; tar -c pki/{,front-proxy-,etcd/}ca.* pki/sa.*' |
		ssh %s 'mkdir -p /etc/kubernetes; tar -xC /etc/kubernetes'`, node)
	c.join(node, "--control-plane")
}

// startServices adds what applications need: Services, DNS and volumes. The workstation reaches Services through the first node.
func (c *cluster) startServices() {
	for number := 1; number <= c.nodeCount; number++ {
		name := nodeName(number)
		c.run("cp kubeconfig nodes/%s/root/root", name)

		// The zeros keep kube-proxy from changing the kernel's settings.
		c.serve("kube-proxy-"+name, "ssh "+name+" kube-proxy --kubeconfig=kubeconfig --proxy-mode=nftables --cluster-cidr=10.244.0.0/16"+
			" --oom-score-adj=0 --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0")
		c.run("ip route add %s via %s", podNetwork(number), nodeAddress(number))
	}
	c.run("ip route add 10.96.0.0/12 via %s", nodeAddress(1))
	c.serve("coredns", "coredns -conf "+absolute(c.t, "testdata/Corefile"))

	// Every node has every volume, as with network storage. No volume is used twice.
	objects := `{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner, allowVolumeExpansion: true,
  metadata: {name: shared, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}`
	for number := range 30 {
		Must(c.t, os.Mkdir(c.path("volumes", fmt.Sprint(number)), 0o755))
		objects += fmt.Sprintf(`
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: volume-%d}, spec: {storageClassName: shared, accessModes: [ReadWriteOnce],
  capacity: {storage: 20Gi}, local: {path: /mnt/volumes/%[1]d},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}}}`, number)
	}
	c.write("volumes.yaml", "---\n"+objects)
	c.run("kubectl create -f volumes.yaml; kubectl wait --for=condition=Ready nodes --all --timeout=5m")
	c.await("default", "kubectl get serviceaccount default")
}

// step runs a subtest, and ends the test if it fails, because each step builds on the last.
func (c *cluster) step(name string, run func()) {
	parent := c.t
	hasPassed := parent.Run(name, func(t *testing.T) {
		c.t = t
		run()
	})
	c.t = parent

	if !hasPassed && !c.explainFailure() {
		parent.FailNow()
	}
}

// explainFailure logs the state of the cluster. With KUBELET_HOLD, it then waits until that file exists, so that a developer can
// inspect and repair the cluster. It returns whether it has waited.
func (c *cluster) explainFailure() bool {
	c.isExplained = true
	state, _ := c.try(`set +e; exec 2>&1; kubectl --request-timeout=10s get pods --all-namespaces -o wide
		kubectl --request-timeout=10s get events --sort-by=.lastTimestamp | tail -n 15
		shopt -s nullglob; tail -n 4 nodes/*/root/var/log/{kubelet.log,pods/*/{etcd,quorate}/*.log} /dev/null | cut -c-400`)
	c.t.Log(state)

	release := os.Getenv("KUBELET_HOLD")
	if release == "" {
		return false
	}
	c.t.Logf("the cluster in %s stays until %s exists", c.home, release)
	return Within(4*stepLimit, func() error { return os.Remove(release) }) == nil
}
