package apiserver

import (
	"os"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

const shrinkJob = release + "-shrink"

// A pod that joins after the Job has listed the members must not stay behind as a voter without a pod.
func shrinkWhileAPodJoins(t *testing.T, i *installation) {
	i.set(withoutUsers + ",replicas=3")
	i.awaitMembers(3, 0)

	// The last pod starts only when the Job has exited, and Helm learns of that exit only when the pod is ready.
	hasListed, hasJoined := false, false
	i.isDelayed = func(name string) bool {
		switch process := i.running[name]; {
		case name == podName(3):
			hasJoined = hasJoined || process != nil && process.isReady
			return !hasListed
		case strings.HasPrefix(name, shrinkJob) && process != nil:
			hasListed = hasListed || process.hasExited()
			return !hasJoined
		default:
			return false
		}
	}
	i.set("replicas=4")
	i.set("replicas=3,removeMembers=quorate-3")

	if !hasJoined {
		t.Fatal("the last pod has not joined during the upgrade")
	}
	if said, err := i.exec("quorate ctl member list"); err != nil || strings.Contains(said, podName(3)) {
		t.Fatalf("the members after the upgrade: %v: %s", err, said)
	}
	i.awaitMembers(3, 0)
}

// The Job of a failed upgrade removes members whenever it gets to run, so it must not outlive that upgrade's order.
func abandonedShrink(t *testing.T, i *installation) {
	const shrink = "replicas=2,removeMembers=quorate-2"
	jobPath := "/apis/batch/v1/namespaces/" + i.namespace + "/jobs/" + shrinkJob
	interrupt := func(settings string) {
		t.Helper()
		helm := i.helmCommand("upgrade", release, chart, "--disable-openapi-validation", "--reuse-values", "--set", settings)
		Must(t, helm.Start())
		defer helm.Process.Kill()

		var job struct {
			Spec struct{ ActiveDeadlineSeconds int }
		}
		i.until("the Job", func() error { return i.k.ask("GET", jobPath, nil, &job) })
		Must(t, helm.Process.Signal(os.Interrupt))
		helm.Wait()
		if limit := job.Spec.ActiveDeadlineSeconds; limit == 0 || limit > 300 {
			t.Errorf("the Job outlives Helm's default timeout: its deadline is %d s", limit)
		}
	}
	expectNoJob := func(after string) {
		t.Helper()
		if err := i.k.ask("GET", jobPath, nil, nil); err == nil || !strings.Contains(err.Error(), "404") {
			t.Fatalf("the Job exists after %s: %v", after, err)
		}
	}
	i.set(withoutProcesses)

	// A post-renderer refuses two objects of one name, and a rollback must not depend on a Job.
	for settings, count := range map[string]int{shrink: 1, "replicas=4": 0} {
		if said := i.set(settings, "--dry-run=server"); strings.Count(said, "name: "+shrinkJob) != count {
			t.Errorf("%s does not have %d such Jobs: %s", settings, count, said)
		}
	}

	i.refuses("pre-upgrade hooks failed", "--reuse-values", "--set", shrink, "--timeout=1s", "--history-max=9")
	expectNoJob("a timeout")

	interrupt(shrink)
	if said, err := i.runHelm("rollback", release, "1"); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	i.set("replicas=4")
	expectNoJob("an upgrade that adds a member")

	interrupt("replicas=3,removeMembers=quorate-3")
	i.set("monitoring.labels.a=b")
	expectNoJob("an upgrade that keeps the members")

	i.refuses("Upgrade image.tag first", "--reuse-values", "--set=replicas=3,removeMembers=quorate-3,image.tag=0.7.0")
}

// The chart has not counted a member that joined after its numbers were read, and nobody has ordered its removal.
func unnamedMembers(t *testing.T, i *installation) {
	i.set(withoutUsers + ",replicas=1,readReplicas.count=2")
	i.awaitMembers(1, 2)
	i.set("readReplicas.count=1,removeMembers=quorate-replica-1", "--no-hooks")
	i.set("readReplicas.count=0,removeMembers=quorate-replica-0")

	said, err := i.exec("quorate ctl member list")
	if err != nil || strings.Contains(said, replicaName(0)) || !strings.Contains(said, replicaName(1)) {
		t.Fatalf("the members after the upgrade: %v: %s", err, said)
	}
}

// Members come back under names that the cluster has removed. Helm waits for their pods, and no hook runs.
func regrown(t *testing.T, i *installation) {
	i.set(withUsers + ",replicas=2,readReplicas.count=1,tls.enabled=true")
	i.awaitMembers(2, 1)
	i.set("replicas=1,readReplicas.count=0,removeMembers={quorate-1,quorate-replica-0}")
	i.awaitMembers(1, 0)
	i.delete("persistentvolumeclaims/data-" + podName(1))
	i.delete("persistentvolumeclaims/data-" + replicaName(0))

	i.set("replicas=2,readReplicas.count=1,removeMembers=", "--wait", "--no-hooks")
	i.awaitMembers(2, 1)

	// The second voter loses its pod without being removed, so the quorum needs the pod that the next upgrade adds.
	i.set("replicas=1,removeMembers=quorate-1", "--no-hooks")
	i.awaitNotReady(podName(0))
	i.set("replicas=2,removeMembers=", "--wait")
	i.awaitMembers(2, 1)
}

// An upgrade allows just the names that it adds, and takes over those whose Job has not run.
func allowedNames(t *testing.T, i *installation) {
	expect := func(settings, names string) {
		t.Helper()
		i.set(settings)
		manifest, err := i.runHelm("get", "manifest", release)
		Must(t, err)
		found := regexp.MustCompile(`(?:"member","allow",(.*)\])|\z`).FindStringSubmatch(manifest)[1]
		if found = strings.ReplaceAll(found, `"`, ""); found != names {
			t.Fatalf("%s allows %q", settings, found)
		}
	}
	expect(withoutProcesses+",replicas=1", "")
	expect("replicas=2,stopped=true", "")
	expect("stopped=false", "quorate-1")
	expect("readReplicas.count=1", "quorate-1,quorate-replica-0")

	i.until("the Job", func() error {
		for name := range i.pods {
			if strings.HasPrefix(name, release+"-allow-4-") {
				Must(t, i.k.ask("PATCH", i.path("pods/"+name+"/status"), object{"status": object{"phase": "Succeeded"}}, nil))
			}
		}
		var job struct{ Status struct{ Succeeded int } }
		Must(t, i.k.ask("GET", "/apis/batch/v1/namespaces/"+i.namespace+"/jobs/"+release+"-allow-4", nil, &job))
		if job.Status.Succeeded == 0 {
			return Wanted("its completion")
		}
		return nil
	})
	expect("replicas=3", "quorate-2")

	i.uninstall()
	expect(withoutProcesses+",replicas=2", "quorate-0,quorate-1")
}

// An upgrade can fail after it has deleted the pods, and before its Job has removed their members. The next upgrade must finish it,
// but only if it names the members itself.
func repeatedShrink(t *testing.T, i *installation) {
	i.set(withUsers)
	i.awaitMembers(3, 0)

	// Without hooks no member is removed, and the wait times out because no pod reports its status.
	i.crash(podName(2))
	i.report(i.running[podName(1)], "Running", false)
	i.isDelayed = func(string) bool { return true }
	i.refuses("UPGRADE FAILED", "--reuse-values", "--set=replicas=2,removeMembers=quorate-2", "--no-hooks", "--wait", "--timeout=1s")
	i.isDelayed = func(string) bool { return false }

	i.refuses("add --set 'removeMembers={quorate-2}'", "--reuse-values", "--set=replicas=2")
	if notes := i.set("replicas=2,removeMembers=quorate-2"); !strings.Contains(notes, "data-quorate-2") {
		t.Errorf("the notes do not name the claim: %s", notes)
	}
	if said, err := i.exec(asRoot + "member list"); err != nil || strings.Contains(said, podName(2)) {
		t.Fatalf("the members after the repeated upgrade: %v: %s", err, said)
	}

	// The removal is done, so another failure must not bring back its Job.
	i.isDelayed = func(string) bool { return true }
	i.fails("monitoring.labels.a=b")
	if said := i.set("monitoring.labels.a=b", "--dry-run=server"); strings.Contains(said, `"keep"`) {
		t.Errorf("an upgrade that removes nobody runs the Job: %s", said)
	}
}
