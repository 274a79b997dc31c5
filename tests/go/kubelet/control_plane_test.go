package kubelet

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

const (
	migrateControlPlane = "Migrate a control plane"
	returnControlPlane  = "Return a control plane to etcd"
	// pauseAim is also the time within which the controller manager and the scheduler must renew their leases.
	pauseAim = 10 * time.Second
)

// A controlPlane is a cluster whose nodes all run a stacked member, with a client that writes to the API.
type controlPlane struct {
	*cluster
	writer *writer
	// quorate is the image that the manual names.
	quorate image
}

func startControlPlane(t *testing.T, nodeCount int) *controlPlane {
	c := newCluster(t, nodeCount, nodeCount)
	quorate := c.releasedImage("etcd-by-quorate", etcdRepository)
	c.loadEverywhere(quorate)
	c.initStacked()
	for number := 2; number <= nodeCount; number++ {
		c.joinControlPlane(nodeName(number))
	}

	c.define(kubernetesPage, migrateControlPlane, "set_image()")
	if named := c.run("echo $image $old_image"); named != quorate.name+" "+c.kubeadm["etcd"].name {
		t.Fatalf("the manual names %s, but the images are %s and %s", named, quorate.name, c.kubeadm["etcd"].name)
	}

	p := &controlPlane{c, &writer{store: c.newAPIStore(nodeCount)}, quorate}
	p.awaitHealthy()
	p.writer.start(t)
	return p
}

// Three stacked members go through the whole life that the manual describes.
func TestAControlPlane(t *testing.T) {
	p := startControlPlane(t, 3)
	p.define(kubernetesPage, migrateControlPlane, "first=")

	p.step("Cancel", func() {
		p.prepare()
		p.measure(func() {
			p.changeFirst()
			p.follow(kubernetesPage, returnControlPlane, "set_image $first")
			p.awaitHealthy()
		})
		p.expectImage(p.kubeadm["etcd"])
	})
	p.step("Migrate", func() { p.migrate(p.quorate) })
	p.step("Backup", func() {
		p.follow(kubernetesPage, migrateControlPlane, "exec etcd-node1")
		p.run("ssh node1 etcdutl snapshot status /var/lib/etcd/backup.db")
	})
	p.step("ResetAndJoin", func() { p.measure(p.resetAndJoin) })
	p.step("KubeadmUpgrade", func() { p.measure(p.upgradeKubernetes) })
	p.step("Return", func() { p.measure(p.returnToEtcd) })

	last := p.lastRelease(p.quorate, etcdRepository+":"+lastEtcdTag)
	p.loadEverywhere(last)
	p.step("MigrateToTheLastRelease", func() {
		p.prelude += "image=" + last.name + "\n"
		p.prepare()
		p.changeFirst()
		p.changeOthers(last)
	})
	p.step("Upgrade", func() {
		p.prelude += "image=" + p.quorate.name + "\n"
		p.follow(kubernetesPage, migrateControlPlane, "kubectl run")
		p.measure(func() {
			p.follow(kubernetesPage, "Upgrade Quorate in a control plane", "may-stop")
			p.finish(p.quorate)
		})
		p.unpin(p.quorate)
	})
}

func TestAControlPlaneOfOneNode(t *testing.T) {
	p := startControlPlane(t, 1)
	p.prelude += "nodes=node1 others=node1\n"

	p.step("Refusals", func() {
		before := p.run("ssh node1 cat /etc/kubernetes/manifests/etcd.yaml")
		for arguments, reason := range map[string]string{"": "usage", "--kill": "usage", "$image --kill": "usage", "a,b": "not the name"} {
			if _, err := p.try("set_image node1 %s", arguments); err == nil || !strings.Contains(err.Error(), reason) {
				p.t.Errorf("%q is not refused with %q: %v", arguments, reason, err)
			}
		}

		p.run(`ssh node1 "echo '  name: etcd' > /etc/kubernetes/manifests/etcd.yaml.bak"`)
		if _, err := p.try("set_image node1 --kill $image"); err == nil || !strings.Contains(err.Error(), "etcd.yaml.bak out of") {
			p.t.Errorf("a second manifest is not refused: %v", err)
		}
		p.run("ssh node1 rm /etc/kubernetes/manifests/etcd.yaml.bak")

		if p.run("ssh node1 cat /etc/kubernetes/manifests/etcd.yaml") != before {
			p.t.Error("a refused command has changed the manifest")
		}
	})

	// With any difference in the manifest, kubeadm upgrade would wait in vain for a new pod.
	p.step("BackToTheFirstImage", func() {
		before := p.run("ssh node1 cat /etc/kubernetes/manifests/etcd.yaml")
		other := p.extend(p.kubeadm["etcd"], etcdRepository+":other", "touch other")
		p.loadEverywhere(other)
		p.run("set_image node1 --kill %s; set_image node1 --kill $old_image", other.name)

		if after := p.run("ssh node1 cat /etc/kubernetes/manifests/etcd.yaml"); after != before {
			p.t.Errorf("the manifest has changed to:\n%s", after)
		}
		p.awaitHealthy()
	})
	p.step("Migrate", func() { p.migrate(p.quorate) })
	p.step("Repeat", func() {
		before := p.memberProcess("node1")
		p.expect("already", "set_image node1 --kill $image")
		if after := p.memberProcess("node1"); after != before {
			p.t.Errorf("the process %s has replaced %s", after, before)
		}
	})
	p.step("UndoAWrongImage", func() {
		// The script may or may not see etcd at its port before that exits on Quorate's data.
		p.serve("wrong-image", "set_image node1 --kill $old_image")
		p.await("member/snap/", "ssh node1 'cat /var/log/pods/kube-system_etcd-*/etcd/*.log'")
		p.await("has started", "set_image node1 $image")
		p.awaitHealthy()
	})
	p.step("Return", func() { p.measure(p.returnToEtcd) })
}

func (p *controlPlane) measure(procedure func()) time.Duration {
	p.t.Helper()
	return p.writer.measure(p.t, procedure)
}

func (p *controlPlane) migrate(target image) {
	p.prepare()
	holders := p.leaseHolders()
	pause := p.measure(func() {
		if p.nodeCount > 1 {
			p.changeFirst()
		}
		p.changeOthers(target)
	})

	keptLeases := p.leaseHolders() == holders
	p.t.Logf("the controller manager and the scheduler have kept their leases: %t", keptLeases)

	if BoundsTime() && (pause >= pauseAim || !keptLeases) {
		p.t.Errorf("the pause must be shorter than %s, and the leases must stay with %s", pauseAim, holders)
	}
	p.unpin(target)
}

// unpin ends a procedure, and checks that no manifest keeps a UID, with which the kubelet would ignore edits.
func (p *controlPlane) unpin(target image) {
	if p.nodeCount > 1 {
		p.follow(kubernetesPage, migrateControlPlane, "--unpin")
	} else {
		p.run("%s", kubernetesPage.inline(p.t, "set_image $nodes --unpin"))
	}
	p.awaitHealthy()
	p.expectImage(target)
	if pinned := p.run("for node in $nodes; do ssh $node cat /etc/kubernetes/manifests/etcd.yaml; done"); strings.Contains(pinned, "uid:") {
		p.t.Errorf("a manifest still has a UID:\n%s", pinned)
	}
}

// leaseHolders names the processes that hold the leases. A lease keeps the name of a process that has exited until it expires, so
// only a renewal shows that its holder runs.
func (p *controlPlane) leaseHolders() string {
	const renewals = "kubectl -n kube-system get lease kube-controller-manager kube-scheduler -o jsonpath={..renewTime}"
	before := strings.Fields(p.run(renewals))
	Eventually(p.t, stepLimit, "the renewal of both leases", func() error {
		if after := strings.Fields(p.run(renewals)); after[0] == before[0] || after[1] == before[1] {
			return Wanted("%v", after)
		}
		return nil
	})

	return p.run("kubectl -n kube-system get lease kube-controller-manager kube-scheduler -o jsonpath={..holderIdentity}")
}

// prepare pulls and checks, and chooses the first node as the manual tells the operator to.
func (p *controlPlane) prepare() {
	if pulled := p.follow(kubernetesPage, migrateControlPlane, "kubectl run"); strings.Count(pulled, "etcd Version") != p.nodeCount {
		p.t.Fatalf("not every node prints a version:\n%s", pulled)
	}
	leases := p.follow(kubernetesPage, migrateControlPlane, "check migration")
	_, leases, _ = strings.Cut(leases, "HOLDER")
	if leases == "" || p.run("ssh node1 'ls etcd.db && rm etcd.db'") == "" {
		p.t.Fatal("the leases or the snapshot are missing")
	}

	nodes := strings.Fields(p.run("echo $nodes"))
	for index, node := range slices.Backward(nodes) {
		if !strings.Contains(leases, node+"_") {
			p.prelude += fmt.Sprintf("first=%s others=%q\n", node, strings.Join(slices.Delete(nodes, index, index+1), " "))
			return
		}
	}
}

func (p *controlPlane) changeFirst() {
	change, ask, _ := strings.Cut(kubernetesPage.block(p.t, migrateControlPlane, "set_image $first"), "\n")
	p.run("%s", change)
	p.await("change the next member", ask)
	p.await("<2>", fmt.Sprintf(`echo "<$(%s | grep -o 'it runs etcd' | wc -l)>"`, strings.TrimSpace(ask)))
}

func (p *controlPlane) changeOthers(target image) {
	p.follow(kubernetesPage, migrateControlPlane, "--kill")
	p.finish(target)
}

// finish lets Kubernetes and kubeadm know the image.
func (p *controlPlane) finish(target image) {
	p.follow(kubernetesPage, migrateControlPlane, "component=etcd")

	recorded := kubernetesPage.block(p.t, migrateControlPlane, "imageTag")
	_, printedTag, _ := strings.Cut(p.quorate.name, ":")
	_, tag, _ := strings.Cut(target.name, ":")
	p.recordEtcd(strings.Replace(recorded, printedTag, tag, 1))

	p.awaitHealthy()
	p.expectImage(target)
}

// recordEtcd replaces the section etcd of kubeadm's configuration, with sed as the operator's editor.
func (p *controlPlane) recordEtcd(section string) {
	p.write("section.yaml", "    "+strings.ReplaceAll(strings.TrimSpace(section), "\n", "\n    ")+"\n")
	p.write("edit.sed", "/^    etcd:$/r section.yaml\n/^    etcd:$/,/^    [a-z]/{/^    etcd:$/d;/^      /d}\n")
	p.run("KUBE_EDITOR='sed -i -f edit.sed' %s", kubernetesPage.inline(p.t, "edit configmap kubeadm-config"))
}

// awaitHealthy waits until every member and every API server serves, and Kubernetes knows that.
func (p *controlPlane) awaitHealthy() {
	p.t.Helper()
	for number := 1; number <= p.nodeCount; number++ {
		p.await("ok", fmt.Sprintf("ssh %s curl -fsS http://127.0.0.1:2381/readyz", nodeName(number)))
		p.await("ok", fmt.Sprintf("kubectl --server=https://%s:6443 get --raw /readyz", nodeAddress(number)))
	}
	p.await(strings.Repeat("True", 4*p.nodeCount), `kubectl -n kube-system get pods -l tier=control-plane \
		-o jsonpath='{..conditions[?(@.type=="Ready")].status}' | tr -d ' '`)
}

func (p *controlPlane) memberProcess(node string) string {
	return p.run(`ssh %s ss -Hltnp sport = :2380 | grep -oP 'pid=\K\d+'`, node)
}

// expectImage checks what Kubernetes reports, and that each member runs the program of that image.
func (p *controlPlane) expectImage(wanted image) {
	p.t.Helper()
	program := p.run(`cd %s; rm -rf ../unpacked; mkdir ../unpacked; for layer in %s; do tar -C ../unpacked -xf $layer; done
		cksum < ../unpacked/usr/local/bin/etcd`, wanted.directory, strings.Join(p.manifestOf(wanted).Layers, " "))

	for number := 1; number <= p.nodeCount; number++ {
		node := nodeName(number)
		p.await("<"+wanted.name+">", "kubectl -n kube-system get pod etcd-"+node+" -o jsonpath='<{.spec.containers[0].image}>'")
		p.expect(program, fmt.Sprintf("ssh %s 'cksum < /proc/%s/exe'", node, p.memberProcess(node)))
	}
}

func (p *controlPlane) resetAndJoin() {
	p.run("ssh node3 kubeadm reset --force; kubectl delete node node3")
	if members := p.run("ctl member list"); strings.Contains(members, "node3") || strings.Count(members, "started") != 2 {
		p.t.Fatalf("kubeadm reset leaves these members:\n%s", members)
	}

	p.joinControlPlane("node3")
	p.awaitHealthy()
	p.expectImage(p.quorate)
}

// upgradeKubernetes upgrades to the same version. kubeadm then restarts a member only if it would write another manifest for it, as
// it does for a node that has joined.
func (p *controlPlane) upgradeKubernetes() {
	before := p.memberProcess("node2")
	p.run(`ssh node1 kubeadm upgrade apply "$(kubeadm version -o short)" --yes --ignore-preflight-errors=all`)
	p.run("ssh node2 kubeadm upgrade node --ignore-preflight-errors=all")
	p.awaitHealthy()

	p.expectImage(p.quorate)
	if manifest := p.run("ssh node1 cat /etc/kubernetes/manifests/etcd.yaml"); strings.Contains(manifest, "uid:") {
		p.t.Errorf("the manifest still has a UID:\n%s", manifest)
	}
	if p.memberProcess("node2") == before {
		p.t.Error("kubeadm has not restarted the member")
	}
}

func (p *controlPlane) returnToEtcd() {
	p.define(kubernetesPage, returnControlPlane, "stop()")
	p.prelude += fmt.Sprintf("members=$(cut -d ' ' -f -%d <<< $members)\n", p.nodeCount)
	p.follow(kubernetesPage, returnControlPlane, "snapshot save")

	// The manual says that these steps can be repeated.
	for _, step := range []string{"snapshot restore", "snapshot restore", "stop etcd", "stop etcd"} {
		p.follow(kubernetesPage, returnControlPlane, step)
	}
	p.run("%s", kubernetesPage.inline(p.t, "start etcd;"))

	p.awaitHealthy()
	p.follow(kubernetesPage, migrateControlPlane, "component=etcd")
	p.recordEtcd("etcd:\n  local:\n    dataDir: /var/lib/etcd")
	p.expectImage(p.kubeadm["etcd"])
}
