package apiserver

import (
	"strings"
	"testing"

	. "quorate/tests/harness"
)

const shrinkJob = release + "-shrink"

// A pod that joins after the Job has listed the members must not stay behind as a voter without a pod.
func shrinkWhileAPodJoins(t *testing.T, i *installation) {
	i.set("replicas=3")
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

// The Job of a failed upgrade removes members whenever it gets to run, so it must not meet members that are added later.
func abandonedShrink(t *testing.T, i *installation) {
	const shrink = "replicas=2,removeMembers=quorate-2"
	jobPath := "/apis/batch/v1/namespaces/" + i.namespace + "/jobs/" + shrinkJob
	abandon := func(settings string) {
		t.Helper()
		i.refuses("pre-upgrade hooks failed", "--reuse-values", "--set", settings, "--timeout=1s", "--history-max=9")

		var job struct {
			Spec struct{ ActiveDeadlineSeconds int }
		}
		Must(t, i.k.ask("GET", jobPath, nil, &job))
		if limit := job.Spec.ActiveDeadlineSeconds; limit == 0 || limit > 300 {
			t.Errorf("the Job outlives Helm's default timeout: its deadline is %d s", limit)
		}
	}
	grow := func(settings string) {
		t.Helper()
		i.set(settings)
		if err := i.k.ask("GET", jobPath, nil, nil); err == nil || !strings.Contains(err.Error(), "404") {
			t.Errorf("the Job exists after %s: %v", settings, err)
		}
	}
	i.set(withoutProcesses)

	// A post-renderer refuses two objects of one name, and a rollback must not depend on a Job.
	for settings, count := range map[string]int{shrink: 1, "replicas=4": 0} {
		if said := i.set(settings, "--dry-run=server"); strings.Count(said, "name: "+shrinkJob) != count {
			t.Errorf("%s does not have %d such Jobs: %s", settings, count, said)
		}
	}

	abandon(shrink)
	if said, err := i.runHelm("rollback", release, "1"); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	grow("replicas=4")

	abandon("replicas=3,removeMembers=quorate-3")
	grow("replicas=5")
}

// An upgrade can fail after it has deleted the pods, and before its Job has removed their members. The next upgrade must finish it,
// also if it only repeats the number.
func repeatedShrink(t *testing.T, i *installation) {
	i.set(withUsers)
	i.awaitMembers(3, 0)

	// Without hooks no member is removed, and the wait times out because no pod reports its status.
	i.crash(podName(2))
	i.report(i.running[podName(1)], "Running", false)
	i.isDelayed = func(string) bool { return true }
	i.refuses("UPGRADE FAILED", "--reuse-values", "--set=replicas=2,removeMembers=quorate-2", "--no-hooks", "--wait", "--timeout=1s")
	i.isDelayed = func(string) bool { return false }

	if notes := i.set("replicas=2"); !strings.Contains(notes, "data-quorate-2") {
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
