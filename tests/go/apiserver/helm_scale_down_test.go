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

// The Job of a failed upgrade would remove members whenever it gets to run, also those that were added since.
func abandonedShrink(t *testing.T, i *installation) {
	jobPath := "/apis/batch/v1/namespaces/" + i.namespace + "/jobs/" + shrinkJob
	abandon := func() {
		t.Helper()
		i.refuses("pre-upgrade hooks failed", "--reuse-values", "--set=replicas=2,removeMembers=quorate-2", "--timeout=1s", "--history-max=9")

		var job struct {
			Spec struct{ ActiveDeadlineSeconds int }
		}
		Must(t, i.k.ask("GET", jobPath, nil, &job))
		if limit := job.Spec.ActiveDeadlineSeconds; limit == 0 || limit > 300 {
			t.Errorf("the Job outlives Helm's default timeout: its deadline is %d s", limit)
		}
	}
	expectNoJob := func(after string) {
		t.Helper()
		if err := i.k.ask("GET", jobPath, nil, nil); err == nil || !strings.Contains(err.Error(), "404") {
			t.Errorf("the Job exists after %s: %v", after, err)
		}
	}
	i.set(withoutProcesses)

	abandon()
	if said, err := i.runHelm("rollback", release, "1"); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	expectNoJob("a rollback")

	abandon()
	i.set("replicas=3")
	expectNoJob("an upgrade")

	abandon()
	i.uninstall()
	i.set(withoutProcesses)
	expectNoJob("a new installation")
}

// An upgrade can fail after it has deleted the pods, and before its Job has removed their members. The same command must finish it.
func repeatedShrink(t *testing.T, i *installation) {
	const shrink = "replicas=2,removeMembers=quorate-2"
	i.set(withUsers)
	i.awaitMembers(3, 0)

	// Without hooks no member is removed, and the wait times out because no pod reports its status.
	i.crash(podName(2))
	i.report(i.running[podName(1)], "Running", false)
	i.isDelayed = func(string) bool { return true }
	i.refuses("UPGRADE FAILED", "--reuse-values", "--set="+shrink, "--no-hooks", "--wait", "--timeout=1s")
	i.isDelayed = func(string) bool { return false }

	if notes := i.set(shrink); !strings.Contains(notes, "data-quorate-2") {
		t.Errorf("the notes do not name the claim: %s", notes)
	}
	if said, err := i.exec(asRoot + "member list"); err != nil || strings.Contains(said, podName(2)) {
		t.Fatalf("the members after the repeated upgrade: %v: %s", err, said)
	}

	// The names stay in the values, but another failure must not make them an order again.
	i.isDelayed = func(string) bool { return true }
	i.fails("monitoring.labels.a=b")
	if said := i.set("monitoring.labels.a=b", "--dry-run=server"); strings.Contains(said, `"keep"`) {
		t.Errorf("an upgrade that removes nobody runs the Job: %s", said)
	}
}
