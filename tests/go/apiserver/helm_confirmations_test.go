package apiserver

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// These procedures need no process, so their image does not exist, and the test reports which pods are ready.
const withoutProcesses = "image.tag=" + wrongTag + ",peerTls.secretName=peers"

// fails applies an upgrade whose Job then times out.
func (i *installation) fails(settings string) {
	i.t.Helper()
	i.refuses("post-upgrade hooks failed", "--reuse-values", "--set", settings, "--timeout=1s")
}

// confirmation expects a refusal, and returns the setting that confirms the upgrade.
func (i *installation) confirmation(reason, settings string, flags ...string) string {
	i.t.Helper()
	said, err := i.helm(append(flags, "--reuse-values", "--set", settings)...)
	confirmation := regexp.MustCompile(`confirmRevision=\S+`).FindString(said)
	if err == nil || !strings.Contains(said, reason) || confirmation == "" {
		i.t.Fatalf("%s is not refused with %q: %v: %s", settings, reason, err, said)
	}
	return confirmation
}

// confirms expects a refusal, and repeats the upgrade with the confirmation that it shows.
func (i *installation) confirms(reason, settings string, flags ...string) string {
	i.t.Helper()
	return i.set(settings+","+i.confirmation(reason, settings, flags...), flags...)
}

// changesFolder is the start of the refusal to leave a data directory.
func changesFolder(from, to string) string {
	return fmt.Sprintf("from %q, where the members last ran, to %q", from, to)
}

// expectSet checks the number of voters' pods and their data directory.
func (i *installation) expectSet(count int, folder string) {
	i.t.Helper()
	var set struct {
		Spec struct {
			Replicas int
			Template pod
		}
	}
	Must(i.t, i.k.ask("GET", i.setPath(release), nil, &set))
	if found := set.Spec.Template.Spec.Containers[0].Args[1]; set.Spec.Replicas != count || found != "--data-dir=/data/"+folder {
		i.t.Fatalf("%d pods with %s", set.Spec.Replicas, found)
	}
}

// reportReady makes a pod without a process ready, as soon as it exists.
func (i *installation) reportReady(name string) {
	i.t.Helper()
	ready := object{"status": object{"conditions": []object{{"type": "Ready", "status": "True"}}}}
	i.until(name, func() error { return i.k.ask("PATCH", i.path("pods/"+name+"/status"), ready, nil) })
}

func unfinishedRestore(t *testing.T, i *installation) {
	const begin = "stopped=false,restore.enabled=true,storage.folder=restored"
	i.set(withoutProcesses + ",stopped=true")
	i.set(begin)
	i.set("stopped=true")
	i.refuses("restore.enabled=false --set-string storage.folder=data", "--reuse-values", "--set=stopped=false,restore.enabled=false")
	i.set("stopped=false,restore.enabled=false,storage.folder=data")
	i.expectSet(3, "data")

	// The second attempt succeeds, and the chart remembers that while the pod is stopped.
	i.set("stopped=true")
	i.awaitPods(0)
	i.set(begin)
	i.reportReady(podName(0))
	i.set("stopped=true")
	i.refuses(changesFolder("restored", "data"), "--reuse-values", "--set=stopped=false,restore.enabled=false,storage.folder=data")
	i.set("stopped=false,restore.enabled=false")
	i.expectSet(3, "restored")
}

func ownSecrets(t *testing.T, i *installation) {
	i.set("stopped=true,tls.enabled=true")
	before := i.certificates()
	i.set("tls.secretName=mine,tls.requireClientCertificates=true,peerTls.secretName=peers")
	i.refuses("replaces peerTls.secretName=peers with a certificate that the chart generates, and turns TLS off, and stops requiring client",
		"--set=stopped=true")
	i.refuses("replaces tls.secretName=mine", "--set=stopped=true,tls.enabled=true")
	i.set("tls.secretName=renewed")

	// The chart's CAs are still there when the operator returns to them.
	i.confirms("replaces tls.secretName=renewed", "tls.secretName=,tls.requireClientCertificates=false,peerTls.secretName=")
	if !reflect.DeepEqual(i.certificates(), before) {
		t.Error("the chart has made new certificates")
	}
}

// A directory that was only named does not hold the data.
func unusedFolders(t *testing.T, i *installation) {
	i.set(withoutProcesses + ",stopped=true,storage.folder=first")
	i.set("storage.folder=typo")
	i.refuses("--set-string storage.folder=first", "--reuse-values", "--set=stopped=false")
	i.refuses(changesFolder("first", ""), "--reuse-values", "--set=stopped=false,storage.folder=")
	i.refuses("could bootstrap an empty cluster", "--reuse-values", "--set=stopped=false,backup.url=/new")
	i.set("stopped=false,storage.folder=first")
	i.expectSet(3, "first")

	// The operator may want an empty cluster. A backup does not prevent it, because its destination may be empty.
	i.set("stopped=true,backup.url=/new")
	i.confirms("could bootstrap an empty cluster", "stopped=false,storage.folder=empty")
	i.expectSet(3, "empty")
}

// A new installation finds the volumes of the last one, and perhaps its saved values.
func reinstalled(t *testing.T, i *installation) {
	const first = withoutProcesses + ",replicas=1,storage.folder=first,tls.enabled=true,tls.secretName=mine"
	const claim = "persistentvolumeclaims/data-quorate-0"
	i.set(first)
	i.until("the claim", func() error { return i.k.ask("GET", i.path(claim), nil, nil) })
	saved := i.confirmation("turns TLS off", "stopped=true,tls.enabled=false")
	i.refuses("replaces tls.secretName=mine", "--reuse-values", "--set=stopped=true,tls.secretName=,"+saved)

	i.uninstall()
	i.refuses(changesFolder("first", "data"), "--set="+withoutProcesses)
	i.set(first + ",stopped=true," + saved)
	i.refuses("turns TLS off", "--reuse-values", "--set=tls.enabled=false")

	// Without the volumes, there is no data to lose.
	i.uninstall()
	i.delete(claim)
	i.set(withoutProcesses)
	i.expectSet(3, "data")
}

// The steps that grow the volumes delete the StatefulSet, which must not turn off the guards.
func deletedSet(t *testing.T, i *installation) {
	i.set(withoutProcesses+","+withUsers+",tls.enabled=true,tls.secretName=mine", "--no-hooks")
	i.fails("monitoring.labels.a=b")
	i.until("the first pod", func() error { return i.k.ask("GET", i.path("pods/"+podName(0)), nil, nil) })
	i.orphanPods()
	i.refuses("again: monitoring.labels.a=b.", "--reuse-values", "--set=storage.size=20Gi", "--no-hooks")
	i.refuses("turns TLS off", "--set=storage.size=20Gi")
	i.set("storage.size=20Gi,monitoring.labels.a=b", "--no-hooks")
}

// A pod that is down is no reason to take back an image that other pods run.
func imageThatStarts(t *testing.T, i *installation) {
	i.set(withoutProcesses+","+withUsers+",stopped=true", "--no-hooks")
	i.fails("stopped=false,image.repository=other")
	i.reportReady(podName(2))
	i.refuses("again: image.repository=other.", "--reuse-values", "--set=stopped=false")
}

func failedUpgrades(t *testing.T, i *installation) {
	i.set(withoutProcesses+","+withUsers+",stopped=true", "--no-hooks")
	i.fails("stopped=false,backup.url=/backups,image.repository=other")
	i.refuses("again: backup.url=/backups, stopped=false.", "--reuse-values", "--set=monitoring.labels.a=b")

	// Helm still reuses the first values after a second failure.
	i.fails("stopped=false,backup.url=/backups,image.repository=other")
	i.confirms("again: stopped=false.", "stopped=true,backup.url=/backups")
	i.expectSet(0, "data")

	// The confirmation stays in the values, and has no effect.
	i.fails("stopped=false")
	i.refuses("again: stopped=false.", "--reuse-values")
	i.set("stopped=false", "--no-hooks")
	i.expectSet(3, "data")
	i.set("stopped=true")
	i.expectSet(0, "data")
}

func oldFolders(t *testing.T, i *installation) {
	// Chart 0.4.0 names the directory after a float.
	i.chart = releasedChart(t, firstCommit)
	i.set(withoutProcesses+",stopped=true", "--set-json=storage.folder=20261230")
	i.chart = chart
	i.set("monitoring.labels.a=b")
	i.expectSet(0, "2.026123e+07")

	i.confirms(changesFolder("2.026123e+07", "20261231"), "storage.folder=20261231,stopped=false")
	i.set("stopped=true")
	i.expectSet(0, "20261231")

	i.refuses(changesFolder("20261231", "data"), "--set="+withoutProcesses)
	i.confirms(changesFolder("20261231", "third"), "storage.folder=third,stopped=false")
	i.set("stopped=true")
	i.confirms("has older data", "storage.folder=20261231,stopped=false")
	i.expectSet(3, "20261231")
}

func scaledByHand(t *testing.T, i *installation) {
	const shrink = "replicas=3,removeMembers={quorate-3,quorate-4}"
	i.set(withoutProcesses + ",replicas=5")
	for number := 1; number < 5; number++ {
		i.reportReady(podName(number))
	}

	// Five members have one to spare, but the three that stay do not.
	i.refuses("Not ready: quorate-0", "--reuse-values", "--set="+shrink+",image.repository=other")

	// The permission for an outage does not pass to a later upgrade.
	i.set(shrink+",restartWithoutSpare=true", "--no-hooks")
	i.confirms("restartWithoutSpare may be from an earlier upgrade", "image.repository=other", "--dry-run=server")

	Must(t, i.k.ask("PATCH", i.setPath(release), object{"spec": object{"replicas": 5}}, nil))
	said := i.confirms("removeMembers is from an earlier upgrade", "monitoring.labels.a=b", "--dry-run=server")
	if !strings.Contains(said, `"keep"`) {
		t.Errorf("the confirmed upgrade removes no member: %s", said)
	}
}

// A forgotten --reuse-values must not stop the backup, lower the quota or compact the history.
func resetValues(t *testing.T, i *installation) {
	const stopped = withoutProcesses + ",stopped=true"
	i.set(stopped + ",backup.url=/backups,backup.keySecret=key,quotaBytes=8589934592,compactionRetention=0")
	i.refuses("resets backup.url, backup.keySecret, quotaBytes, compactionRetention to the default", "--set="+stopped)
	i.set("backup.url=/other,quotaBytes=4294967296,compactionRetention=2h")
	i.confirms("resets backup.url to the default", "backup.url=")
}
