package kubelet

import (
	"strings"
	"testing"
)

const (
	migrateStatefulSet = "Migrate a StatefulSet"
	returnStatefulSet  = "Return a StatefulSet to etcd"
)

// A statefulSet is etcd in a cluster, with a client that writes through its Service.
type statefulSet struct {
	*cluster
	writer *writer
}

// A StatefulSet of etcd goes through the whole life that the manual describes.
func TestAStatefulSet(t *testing.T) {
	c := newCluster(t, 1, 1)
	busybox := c.busyboxImage("busybox:1.37", map[string]any{})
	vendor := c.extend(c.etcdImage(busybox, "etcd-with-shell"), "registry.example.com/vendor/etcd:3.6", `mkdir opt
		printf '#!/bin/sh\netcdctl endpoint health\n' > opt/is-ready; printf '#!/bin/sh\nsync\n' > opt/before-stop; chmod +x opt/*`)
	quorate := c.releasedImage("etcd-by-quorate", etcdRepository)
	c.loadEverywhere(busybox, vendor, quorate)
	c.initStacked()
	c.startServices()

	c.run("kubectl create -f %s; kubectl rollout status statefulset/etcd", absolute(t, "testdata/etcd.yaml"))
	s := statefulSet{c, &writer{store: c.newServiceStore("http", "etcd", nil, "")}}
	s.writer.start(t)

	s.define(kubernetesPage, migrateStatefulSet, "old_image=")
	if named := s.run("echo $image $old_image"); named != quorate.name+" "+vendor.name {
		t.Fatalf("the manual names %s, but the images are %s and %s", named, quorate.name, vendor.name)
	}

	s.step("Policy", s.changePolicy)
	s.step("Probes", func() { s.measure(s.replaceScripts) })
	s.step("Cancel", func() {
		s.check()
		s.measure(func() {
			s.changeFirst()
			s.follow(kubernetesPage, returnStatefulSet, "pod/etcd-2 etcd=$old_image")
			s.expectRollout(vendor, "etcd")
		})
	})
	s.step("Migrate", func() {
		s.check()
		s.measure(func() {
			s.changeFirst()
			s.follow(kubernetesPage, migrateStatefulSet, "pod/etcd-1")
		})
	})
	s.step("Finish", func() { s.measure(func() { s.finish(quorate) }) })
	s.step("Return", func() {
		s.returnToEtcd()
		s.expectRollout(vendor, "etcd")
	})

	s.writer.start(t)
	last := s.lastRelease(quorate, etcdRepository+":"+lastEtcdTag)
	s.loadEverywhere(last)
	s.step("MigrateToTheLastRelease", func() {
		s.prelude += "image=" + last.name + "\n"
		s.changeFirst()
		s.follow(kubernetesPage, migrateStatefulSet, "pod/etcd-1")
		s.finish(last)
	})
	s.step("Upgrade", func() {
		s.prelude += "image=" + quorate.name + "\n"
		s.measure(func() {
			s.follow(kubernetesPage, "Upgrade Quorate in a StatefulSet", "set image")
			s.expectRollout(quorate, "quorate")
		})
	})
}

func (s statefulSet) measure(procedure func()) {
	s.t.Helper()
	s.writer.measure(s.t, procedure)
}

// changePolicy begins with Kubernetes' default, with which this StatefulSet could not have started.
func (s statefulSet) changePolicy() {
	const pods = "kubectl get pods -l app=etcd -o jsonpath={.items[*].metadata.uid}"
	before := s.run(pods)
	change := kubernetesPage.block(s.t, migrateStatefulSet, "cascade=orphan")
	s.run("%s", strings.NewReplacer("OrderedReady", "Parallel", "Parallel", "OrderedReady").Replace(change))
	s.expect("OrderedReady", "kubectl get statefulset etcd -o jsonpath={.spec.podManagementPolicy}")

	s.run("%s\nkubectl rollout status statefulset/etcd", change)
	s.expect("Parallel", "kubectl get statefulset etcd -o jsonpath={.spec.podManagementPolicy}")
	s.expect(before, pods)
}

// replaceScripts expects the manual to reveal the scripts of the old image before any pod has changed.
func (s statefulSet) replaceScripts() {
	list := kubernetesPage.block(s.t, migrateStatefulSet, "exec.command")
	s.expect("/opt/is-ready", list)
	s.expect("/opt/before-stop", list)

	s.follow(kubernetesPage, migrateStatefulSet, "readinessProbe")
	if left := s.run("%s", list); left != "" {
		s.t.Fatalf("the patch leaves %s", left)
	}
}

func (s statefulSet) check() {
	if said := s.follow(kubernetesPage, migrateStatefulSet, "check migration"); strings.Count(said, "can migrate in place") != 3 {
		s.t.Fatalf("not all three checks pass:\n%s", said)
	}
}

func (s statefulSet) changeFirst() {
	s.follow(kubernetesPage, migrateStatefulSet, "pod/etcd-2 etcd=$image")
	s.await("member waits", kubernetesPage.inline(s.t, "logs etcd-2"))
}

func (s statefulSet) finish(target image) {
	s.follow(kubernetesPage, migrateStatefulSet, "RollingUpdate")
	s.expectRollout(target, "quorate")
}

// expectRollout waits until three ready pods run an image, and checks by the metrics of each which program serves.
func (s statefulSet) expectRollout(wanted image, program string) {
	s.t.Helper()
	s.run("kubectl rollout status statefulset/etcd")
	s.await(strings.Repeat("<"+wanted.name+" true>", 3),
		"kubectl get pods -l app=etcd -o jsonpath='{range ..containerStatuses[*]}<{.image} {.ready}>{end}'")

	for _, pod := range []string{"etcd-0", "etcd-1", "etcd-2"} {
		metrics := s.run("curl -fsS http://$(kubectl get pod %s -o jsonpath={.status.podIP}):2379/metrics", pod)
		if strings.Contains(metrics, "\nquorate_") != (program == "quorate") {
			s.t.Errorf("%s does not run %s", pod, program)
		}
	}
}

func (s statefulSet) returnToEtcd() {
	s.writer.stop()
	s.serve("port-forward", kubernetesPage.inline(s.t, "port-forward etcd-0"))
	s.await("Forwarding", "cat port-forward.log")

	s.follow(kubernetesPage, returnStatefulSet, "snapshot save")
	s.run(`kubectl patch statefulset etcd -p '{"spec": {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}}'`)
	s.follow(kubernetesPage, returnStatefulSet, "--replicas=3")
	s.writer.expectKeys(s.t, s.writer.acknowledged)
}
