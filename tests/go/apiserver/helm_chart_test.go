package apiserver

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	. "quorate/tests/harness"
)

const (
	withUsers = "auth.enabled=true,auth.secretName=passwords,extraArgs={--bcrypt-cost=4}"
	asRoot    = "quorate ctl --user root:secret "
	asWeb     = "quorate ctl --user web:page "
)

// CI runs these procedures. All of them together keep two processors busy for several minutes, so the rest is left to the release check.
var proceduresOfCI = []string{"Members", "Replicas", "Image", "Disasters", "Released", "Kept", "Generated"}

// The procedures of docs/helm.md. They share one control plane, because its start is expensive.
func TestTheChart(t *testing.T) {
	t.Parallel()
	c := startControlPlane(t)
	procedures := map[string]func(*testing.T, *installation){
		"Members": growAndShrink, "Replicas": readReplicas, "Image": wrongImage,
		"Disasters": disasters, "File": restoreAFile, "Released": upgradeFromTheRelease,
		"Failed": failedUpgrades, "Folders": oldFolders, "Scaled": scaledByHand,
		"Unfinished": unfinishedRestore, "Secrets": ownSecrets, "Started": imageThatStarts,
		"Unused": unusedFolders, "Reinstalled": reinstalled, "Orphans": deletedSet,
		"Joining": shrinkWhileAPodJoins, "Abandoned": abandonedShrink, "Repeated": repeatedShrink,
		"Unnamed": unnamedMembers, "Regrown": regrown, "Allowed": allowedNames,
		"Kept": keptCAs, "Rendered": renderedCAs, "Reset": resetValues,
		"Generated": generatedPasswords, "Open": openRelease, "Own": ownPasswords,
		"Changed": changedPasswords, "Doubtful": doubtfulPasswords, "Recreated": recreatedCertificates,
		"Quota": underAQuota,
	}

	for _, name := range proceduresOfCI {
		if procedures[name] == nil {
			t.Fatalf("CI names the procedure %s, which does not exist", name)
		}
	}

	// They mostly wait for controllers, so all run at once, whatever the limit for parallel tests is.
	var all sync.WaitGroup
	for name, procedure := range procedures {
		if ByTier(slices.Contains(proceduresOfCI, name), true) {
			all.Go(func() { t.Run(name, func(t *testing.T) { procedure(t, newInstallation(t, c)) }) })
		}
	}
	all.Wait()
}

func growAndShrink(t *testing.T, i *installation) {
	i.set(withUsers + ",tls.enabled=true,auth.users.web.readwrite={web/,old/}")
	i.awaitMembers(3, 0)
	authority := i.data("secrets", release+"-tls")["ca.crt"]
	Must(t, i.handshake(authority))
	i.await(asWeb+"put web/a kept", "OK")
	if said, err := i.exec("quorate ctl get web/a"); err == nil {
		t.Errorf("without a user: %s", said)
	}

	i.loseVolumes(podName(0))
	i.awaitMembers(3, 0)
	i.await(asWeb+"get web/a", "kept")

	before := i.uids()
	i.set("replicas=5,auth.users.web.readwrite={web/}")
	i.awaitMembers(5, 0)
	if said, _ := i.exec(asWeb + "put old/a 1"); !strings.Contains(said, "permission denied") {
		t.Errorf("a prefix that was taken away: %s", said)
	}

	i.refuses("turns TLS off", "--set=replicas=5")
	i.refuses("would remove quorate-3, quorate-4", "--set=tls.enabled=true")
	i.refuses("would remove quorate-3, quorate-4", "--reuse-values", "--set=replicas=3,removeMembers=quorate-4")
	if notes := i.set("replicas=3,removeMembers={quorate-3,quorate-4}"); !strings.Contains(notes, "data-quorate-3 data-quorate-4") {
		t.Errorf("the notes do not name the claims: %s", notes)
	}
	i.awaitMembers(3, 0)

	// The order to remove a member does not apply to its successor.
	i.refuses("removeMembers names quorate-3", "--reuse-values", "--set=replicas=4")
	i.delete("persistentvolumeclaims/data-quorate-3")
	i.set("replicas=4,removeMembers=", "--wait")
	i.awaitMembers(4, 0)

	if !slices.Equal(i.uids()[:3], before[:3]) {
		t.Error("a change of the members has restarted other pods")
	}
	Must(t, i.handshake(authority))
}

func readReplicas(t *testing.T, i *installation) {
	atReplica := "env ETCDCTL_ENDPOINTS=https://quorate-replicas." + i.namespace + ".svc:2379 " + asRoot
	i.set(withUsers + ",replicas=2,tls.enabled=true")
	i.awaitMembers(2, 0)
	before := i.uids()
	i.set("readReplicas.count=2")
	i.awaitMembers(2, 2)
	if !slices.Equal(i.uids(), before) {
		t.Error("replicas have restarted the voters' pods")
	}
	i.await(atReplica+"put a kept", "OK")

	i.refuses("in separate upgrades", "--reuse-values", "--set=replicas=3,readReplicas.count=1,removeMembers=quorate-replica-1")
	i.set("replicas=1,readReplicas.count=1,removeMembers={quorate-1,quorate-replica-1}")
	i.awaitMembers(1, 1)

	i.loseVolumes(replicaName(0))
	i.awaitMembers(1, 1)
	i.await(atReplica+"get a", "kept")

	// A replica that is cut off leaves its Service, and the kubelet does not restart it.
	i.crash(podName(0))
	i.awaitNotReady(replicaName(0))
	Must(t, i.probe(replicaName(0), "/livez"))

	// The chart knows the members while they have no pods.
	i.set("stopped=true")
	i.awaitPods(0)
	i.refuses("would remove quorate-replica-0", "--reuse-values", "--set=stopped=false,readReplicas.count=0")
	i.set("stopped=false")
	i.awaitMembers(1, 1)

	i.set("readReplicas.count=0,removeMembers=quorate-replica-0")
	i.awaitMembers(1, 0)

	// No Job runs when the last volume is lost and the cluster bootstraps again.
	i.loseVolumes(podName(0))
	i.awaitMembers(1, 0)
	if said, _ := i.exec("quorate ctl get a"); !strings.Contains(said, "user name is empty") {
		t.Errorf("the new cluster is open: %s", said)
	}
}

func wrongImage(t *testing.T, i *installation) {
	awaitWrong := func(name string) {
		i.until(name+" with the wrong image", func() error {
			if p, exists := i.pods[name]; !exists || !strings.HasSuffix(p.Spec.Containers[0].Image, wrongTag) {
				return Wanted("%v", p.Spec.Containers)
			}
			return nil
		})
	}

	// No pod of a new release starts, so a rolling update would wait for a quorum forever.
	i.set(withoutUsers + ",image.tag=" + wrongTag)
	for number := range 3 {
		awaitWrong(podName(number))
	}
	i.until("the count of pods that the chart reads", func() error {
		var set struct{ Status struct{ Replicas int } }
		Must(t, i.k.ask("GET", i.setPath(release), nil, &set))
		if set.Status.Replicas != 3 {
			return Wanted("%+v", set)
		}
		return nil
	})
	i.set("image.tag=first")
	i.awaitMembers(3, 0)
	i.await("quorate ctl put a kept", "OK")

	// A wrong upgrade costs one pod, and the disruption budget protects the others.
	before := i.uids()
	i.set("image.tag=" + wrongTag)
	awaitWrong(podName(2))
	i.until("the disruption budget", func() error {
		var budget struct{ Status struct{ CurrentHealthy int } }
		Must(t, i.k.ask("GET", "/apis/policy/v1/namespaces/"+i.namespace+"/poddisruptionbudgets/"+release, nil, &budget))
		if budget.Status.CurrentHealthy != 2 {
			return Wanted("%v", budget)
		}
		return nil
	})
	if err := i.mayEvict(podName(0)); err == nil || !strings.Contains(err.Error(), "disruption budget") {
		t.Fatalf("the eviction of a pod that the quorum needs: %v", err)
	}
	i.await("quorate ctl get a", "kept")
	if !slices.Equal(i.uids()[:2], before[:2]) {
		t.Error("the wrong image has cost more than one pod")
	}

	i.set("image.tag=second")
	i.until("the corrected image in all pods", func() error {
		serving := 0
		for _, process := range i.running {
			if process.hasStarted {
				serving++
			}
		}
		if serving < 2 {
			t.Fatalf("the rollout leaves %d pods that have started", serving)
		}
		if first := i.running[podName(0)]; first == nil || !strings.HasSuffix(first.Spec.Containers[0].Image, "second") {
			return Wanted("the first pod is not replaced")
		}
		return nil
	})
	i.awaitMembers(3, 0)
	i.until("an eviction from a whole cluster", func() error { return i.mayEvict(podName(1)) })

	// Kubernetes would restart the last pod, although the first one is down.
	i.crash(podName(0))
	i.refuses("Not ready: quorate-0", "--reuse-values", "--set=image.tag=third")
	i.set("disruptionBudget.enabled=false")
	i.set("image.tag=" + wrongTag + ",restartWithoutSpare=true")
	awaitWrong(podName(2))

	// The correction of a cluster that is down keeps its data.
	i.awaitNotReady(podName(1))
	i.set("image.tag=third,restartWithoutSpare=false")
	i.awaitMembers(3, 0)
	i.await("quorate ctl get a", "kept")
}

func disasters(t *testing.T, i *installation) {
	all := []string{podName(0), podName(1), podName(2)}
	i.secret("key", object{"key": strings.Repeat("0123456789abcdef", 4)})
	i.set(withUsers + ",tls.enabled=true,auth.users.web.readwrite={web/},backup.keySecret=key,backup.url=" + t.TempDir())
	i.awaitMembers(3, 0)
	i.await(asWeb+"put web/a kept", "OK")
	i.await(asRoot+"backup status", "Everything is uploaded")
	recoverWith := func(flags string) {
		t.Helper()
		for _, name := range all {
			i.awaitReason(name, "holds this cluster's data")
		}
		i.await("quorate recover --yes "+flags, "The cluster serves again")
		i.awaitMembers(3, 0)
		i.await(asWeb+"get web/a", "kept")
	}

	i.loseVolumes(all...)
	recoverWith("")

	// The cluster goes back to the revision of that key.
	i.await(asWeb+"put web/a mistake", "OK")
	i.refuses("changes storage.folder", "--reuse-values", "--set=storage.folder=restored")
	i.set("stopped=true")
	i.awaitPods(0)
	i.confirms("could bootstrap an empty cluster", "stopped=false,storage.folder=restored", "--no-hooks")
	recoverWith("--to=2")
}

func restoreAFile(t *testing.T, i *installation) {
	file := filepath.Join(t.TempDir(), "backup.db")
	source := Single(t, Programs(t).Server)
	_, err := Client(t, source).Put(t.Context(), "a", "kept")
	Must(t, err)
	snapshot, err := Client(t, source).SnapshotWithVersion(t.Context())
	Must(t, err)
	saved, err := os.Create(file)
	Must(t, err)
	_, err = saved.ReadFrom(snapshot.Snapshot)
	Must(t, err)
	Must(t, saved.Close())
	restore := func(lost string) {
		t.Helper()
		i.awaitReason(podName(0), "has no data, and waits")
		first := i.pods[podName(0)]
		if said, err := i.command(first, first.Spec.Containers[1], "cp", file, "/mnt/tmp/backup.db").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, said)
		}
		i.await("quorate recover --yes --from=/mnt/tmp/backup.db --lost="+lost, "The cluster serves again")
		i.awaitPods(1)
		i.set("restore.enabled=false")
	}

	// A new release of one member would bootstrap at once, if it did not wait for the file.
	i.set(withUsers + ",replicas=1,restore.enabled=true,backup.url=" + t.TempDir())
	i.refuses("Finish the restore first", "--reuse-values", "--set=restore.enabled=false", "--no-hooks")
	restore("quorate-1")
	i.awaitMembers(1, 0)
	i.await(asRoot+"get a", "kept")

	// The release goes back to the file, with more members and although its backup is newer.
	i.await(asRoot+"put a mistake", "OK")
	i.await(asRoot+"backup status", "Everything is uploaded")
	i.refuses("stopped=true first", "--reuse-values", "--set=restore.enabled=true")
	i.set("stopped=true")
	i.awaitPods(0)
	i.set("stopped=false,restore.enabled=true,storage.folder=restored,replicas=3,readReplicas.count=1")
	restore("quorate-1,quorate-2,quorate-replica-0")
	i.awaitMembers(3, 1)
	i.await(asRoot+"get a", "kept")
	i.await(asRoot+"backup status", "Everything is uploaded")
}

// A release of chart 0.4.0 keeps its values, and gets a certificate that OpenSSL accepts and larger volumes. Only its first
// upgrade restarts the pods.
func upgradeFromTheRelease(t *testing.T, i *installation) {
	i.chart = releasedChart(t, firstCommit)
	i.set(withUsers + ",replicas=2,tls.enabled=true,storage.size=1.5Gi")
	i.awaitMembers(2, 0)
	old := i.data("secrets", release+"-tls")

	i.chart = chart
	i.refuses("would remove quorate-1", "--reuse-values", "--set=replicas=1")
	notes := i.set("monitoring.enabled=false")
	i.awaitMembers(2, 0)
	before := i.uids()
	if !strings.Contains(notes, "OpenSSL reject") || i.handshake(old["ca.crt"]) == nil {
		t.Errorf("the notes do not name a certificate that OpenSSL refuses: %s", notes)
	}

	i.refuses("tls.renewal=prepare first", "--reuse-values", "--set=tls.renewal=switch")
	i.set("tls.renewal=prepare")
	prepared := i.data("secrets", release+"-tls")
	if prepared["tls.crt"] != old["tls.crt"] || !strings.Contains(prepared["ca.crt"], old["ca.crt"]) {
		t.Error("the first step locks out clients")
	}
	i.set("tls.renewal=prepare")
	i.set("tls.renewal=switch")
	i.await(asRoot+"put a kept", "OK")
	Must(t, i.handshake(prepared["ca.crt"]))

	i.refuses("Grow the volumes", "--reuse-values", "--set=storage.size=20Gi")
	larger := object{"spec": object{"resources": object{"requests": object{"storage": "20Gi"}}}}
	for number := range 2 {
		Must(t, i.k.ask("PATCH", i.path("persistentvolumeclaims/data-"+podName(number)), larger, nil))
	}
	i.orphanPods()
	i.refuses("would remove quorate-1", "--reuse-values", "--set=storage.size=20Gi,replicas=1")
	i.set("storage.size=20Gi,replicas=3")
	i.awaitMembers(3, 0)

	var claims struct {
		Items []struct {
			Spec struct {
				Resources struct{ Requests struct{ Storage string } }
			}
		}
	}
	Must(t, i.k.ask("GET", i.path("persistentvolumeclaims"), nil, &claims))
	if len(claims.Items) != 3 {
		t.Errorf("there are %d claims", len(claims.Items))
	}
	for _, claim := range claims.Items {
		if size := claim.Spec.Resources.Requests.Storage; size != "20Gi" {
			t.Errorf("a claim has %s", size)
		}
	}
	if !slices.Equal(i.uids()[:2], before[:2]) {
		t.Error("pods have restarted")
	}
	Must(t, i.handshake(prepared["ca.crt"]))
}
