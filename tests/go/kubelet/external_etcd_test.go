package kubelet

import (
	"fmt"
	"strings"
)

const newControlPlane = "Set up a new control plane"

// initExternal starts a control plane as the manual sets up a new one. The workstation runs the three members, at the addresses of
// deploy/kubernetes/kubeadm.yaml.
func (c *cluster) initExternal() {
	// The members connect from the workstation's first address, so their certificates must name it.
	c.run(`quorate init prod m1=10.0.0.1,%s m2=10.0.0.2,%[1]s m3=10.0.0.3,%[1]s --config-dir=. --data-dir=data`, workstationAddress)
	c.run("%s", kubernetesPage.inline(c.t, "cert user prod"))
	c.run("mkdir -p nodes/node1/root/etc/quorate/pki; cp prod/kubernetes/* nodes/node1/root/etc/quorate/pki")
	for number := 1; number <= 3; number++ {
		c.run("ip address add 10.0.0.%d/24 dev lan", number)
		c.serve(fmt.Sprint("member-", number), fmt.Sprintf("cd prod/m%d; quorate server --config-file quorate.yaml", number))
	}

	c.await("", ". prod/env; quorate ctl endpoint health")
	c.run(". prod/env; quorate ctl auth apply prod/users.json; %s", kubernetesPage.block(c.t, newControlPlane, "user add kubernetes"))

	c.configure(read(c.t, "../../../deploy/kubernetes/kubeadm.yaml"))
	c.onFirstNode(kubernetesPage.block(c.t, newControlPlane, "kubeadm init"))
	c.fetchCredentials()
	if keys := c.onFirstNode(kubernetesPage.block(c.t, newControlPlane, "--keys-only")); strings.Count(keys, "/registry/") != 5 {
		c.t.Fatalf("the API server has written these keys:\n%s", keys)
	}
}

func (c *cluster) onFirstNode(script string) string {
	c.t.Helper()
	return c.run("ssh node1 bash -e <<'END'\n%sEND", script)
}
