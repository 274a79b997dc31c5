package kubelet

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strconv"
	"strings"
	"testing"
)

const (
	// password is root's generated password, as a word for the shell.
	password = "$(kubectl get secret quorate-passwords -o 'jsonpath={.data.root}' | base64 -d)"
	asRoot   = "kubectl exec quorate-0 -c quorate -- quorate ctl --user root:" + password + " "
	// memoryLimit is below the data that the test writes.
	memoryLimit = "256Mi"
)

// A release is an installation of the chart, with a client that writes through its Service.
type release struct {
	*cluster
	writer *writer
	// tag is that of this release's image.
	tag string
}

// One release of the chart goes through the procedures of the manual. Its cluster keeps its own data in Quorate, too.
func TestTheChart(t *testing.T) {
	c := newCluster(t, 3, 1)
	quorate := c.releasedImage("quorate", chartRepository)
	c.loadEverywhere(quorate, c.lastRelease(quorate, chartRepository+":"+lastChartTag), c.busyboxImage("busybox:1.37", map[string]any{}))
	c.initExternal()
	c.join("node2", "")
	c.join("node3", "")
	c.startServices()
	c.startObjectStore()
	c.run("kubectl create -f %s", absolute(t, "testdata/monitoring.yaml"))

	r := &release{cluster: c}
	_, r.tag, _ = strings.Cut(quorate.name, ":")
	r.define(helmPage, "Grow, shrink and upgrade", "change()")
	r.step("Install", r.install)
	r.startWriter()

	r.measuredStep("Drain", r.drain)
	r.measuredStep("LostVolume", func() {
		r.command("delete pvc/data-quorate-0")
		r.awaitMembers(3)
	})
	r.measuredStep("Scale", r.scale)
	r.measuredStep("ScaleByHand", r.scaleByHand)
	r.measuredStep("GrowTheVolumes", func() {
		r.follow(helmPage, "Grow the volumes", "kubectl patch")
		r.expect("20Gi 20Gi 20Gi", "kubectl get pvc -o jsonpath={..requests.storage}")
		r.awaitMembers(3)
	})
	r.measuredStep("StopAndStart", r.stopAndStart)

	r.writer.stop()
	r.step("ContinuousBackup", r.restoreFromTheBackup)
	r.step("RenewTheCertificate", r.renewCertificate)
	r.step("SnapshotFile", r.restoreAFile)
	r.step("AddAUser", r.addUser)
	r.step("KeepTheSecrets", r.keepSecrets)

	r.step("InstallTheLastRelease", r.reinstallLastRelease)
	r.startWriter()
	r.measuredStep("Upgrade", func() {
		r.run("%s", strings.Replace(helmPage.inline(r.t, "image.tag=TAG"), "TAG", r.tag, 1))
		r.awaitMembers(3)
		r.expect("quorate "+r.tag, "kubectl exec quorate-0 -- quorate --version")
	})
	r.measuredStep("MemoryLimit", r.limitMemory)
}

func (r *release) measuredStep(name string, procedure func()) {
	r.step(name, func() { r.writer.measure(r.t, procedure) })
}

// command runs a command that the manual prints within a sentence or a table.
func (r *release) command(text string) {
	r.t.Helper()
	r.run("%s", helmPage.inline(r.t, text))
}

func (r *release) install() {
	r.installWith("")

	if events := r.run("kubectl get events --field-selector=reason=Unhealthy"); strings.Contains(events, "Startup probe") {
		r.t.Errorf("the first start has logged failed probes:\n%s", events)
	}
}

// installWith adds to the manual's values. The members' default requests would not fit on a small machine.
func (r *release) installWith(values string) {
	r.write("mine.yaml", helmPage.block(r.t, "Install", "mine.yaml;")+"resources: {requests: {cpu: 100m, memory: 128Mi}}\n"+values)
	said := r.follow(helmPage, "Install", "helm install")
	if !strings.Contains(said, "Succeeded") || strings.Count(said, ", started,") != 3 {
		r.t.Fatalf("the test or a member is missing:\n%s", said)
	}
}

func (r *release) reinstallLastRelease() {
	r.run(`helm uninstall quorate --wait; kubectl delete pvc --all; kubectl delete configmap/quorate-data-directories secret/{quorate-passwords,quorate-tls,quorate-peer-tls}`)
	r.run("curl -fsS -X DELETE 'http://127.0.0.1:8888/buckets/backups/prod?recursive=true'")
	r.installWith("image: {tag: " + lastChartTag + "}\n")
	r.expect("quorate "+lastChartTag, "kubectl exec quorate-0 -- quorate --version")
}

func (r *release) startWriter() {
	r.writer = &writer{store: r.newClient()}
	r.writer.start(r.t)
}

// newClient trusts the CAs that the Secret has at this time.
func (r *release) newClient() store {
	config := &tls.Config{ServerName: "quorate.default.svc", RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM([]byte(r.run(`kubectl get secret quorate-tls -o 'jsonpath={.data.ca\.crt}' | base64 -d`)))
	web := r.run(`kubectl get secret quorate-passwords -o 'jsonpath={.data.web}' | base64 -d`)
	return r.newServiceStore("https", "quorate", config, fmt.Sprintf(`{"name": "web", "password": %q}`, web))
}

// awaitMembers waits for the rollout, and until the cluster has just so many voters.
func (r *release) awaitMembers(count int) {
	r.t.Helper()
	r.await(fmt.Sprintf("<%d>", count), `kubectl get pods -l app.kubernetes.io/component=member --no-headers |
		awk '{ready += $2 == "1/1" && $3 == "Running"} END {if (ready == NR) print "<" NR ">"}'`)
	r.run("kubectl rollout status statefulset/quorate")
	r.await(fmt.Sprintf("<%d %[1]d>", count), asRoot+`member list | awk '{voters += /started.*false/} END {print "<" voters, NR ">"}'`)
}

// drain empties one node. The pod then finds no other node, so the budget must protect the second one.
func (r *release) drain() {
	r.run("kubectl drain node3 --delete-emptydir-data --timeout=5m")
	_, err := r.try("kubectl drain node2 --delete-emptydir-data --timeout=10s")
	if err == nil || !strings.Contains(err.Error(), "disruption budget") {
		r.t.Fatalf("the drain of a second node: %v", err)
	}

	if _, err := r.try("helm test quorate"); err == nil || !strings.Contains(err.Error(), "Failed") {
		r.t.Errorf("the test of a release with a missing voter: %v", err)
	}
	r.run("kubectl uncordon node2 node3")
	r.awaitMembers(3)
}

// limitMemory stores more data than a member may have memory, and reads all of it.
func (r *release) limitMemory() {
	r.run("change --set resources.limits.memory=%s", memoryLimit)
	r.awaitMembers(3)

	size := r.run(`address=$(kubectl get service quorate -o jsonpath={.spec.clusterIP})
		flags="--insecure-skip-tls-verify --user=root:%s --endpoints=https://$address:2379"
		quorate bench put $flags --fill --key-space=3000 --value-size=100000 --total=1 --clients=2 --timeout=1m >&2
		quorate ctl $flags --command-timeout=5m get --prefix bench/ | wc -c`, password)
	if bytes, _ := strconv.Atoi(size); bytes < 3000*100000 {
		r.t.Errorf("the list has %s bytes", size)
	}
	r.expect("0 0 0", "kubectl get pods -l app.kubernetes.io/component=member -o jsonpath={..restartCount}")
}

func (r *release) scale() {
	r.run("change --set oneMemberPerNode=false")
	r.awaitMembers(3)

	r.command("--set replicas=5")
	r.awaitMembers(5)
	r.shrink()
}

func (r *release) shrink() {
	r.command("--set replicas=3")
	r.command("delete pvc data-quorate-3")
	r.awaitMembers(3)
	r.run("change --set removeMembers=")
}

// scaleByHand makes kubectl the owner of the number of pods, which Helm 4 does not overwrite by default.
func (r *release) scaleByHand() {
	r.run("kubectl scale statefulset quorate --replicas=5")
	r.run(asRoot + "member allow quorate-3 quorate-4")
	r.await("quorate-4", "kubectl get pvc")
	r.shrink()
}

func (r *release) stopAndStart() {
	r.command("--set stopped=true")
	r.await("<>", "kubectl get pods -l app.kubernetes.io/component=member -o jsonpath='<{..uid}>'")
	r.command("--set stopped=false")
	r.awaitMembers(3)
}

// restoreFromTheBackup loses all volumes at once, so that every pod gets a new address.
func (r *release) restoreFromTheBackup() {
	r.await("Everything is uploaded", asRoot+"backup status")
	r.run("kubectl delete pvc/data-quorate-{0,1,2} pod/quorate-{0,1,2}")

	said := r.confirmed(helmPage.block(r.t, "Recover from lost volumes", "recover"))
	if !strings.Contains(said, "Taken: the data of the backup") {
		r.t.Fatalf("the recovery has another source:\n%s", said)
	}
	r.awaitMembers(3)
	r.writer.expectKeys(r.t, r.writer.acknowledged)
}

// confirmed runs commands at a terminal, and types "yes" at the question.
func (r *release) confirmed(script string) string {
	r.t.Helper()
	r.write("confirmed.sh", "set -e\n"+r.prelude+script)

	// The question ends in no line break, so the screen is read up to each closing bracket.
	return r.run(`mkfifo keys; touch screen; exec 3<> keys
		tail -c +1 -f screen --pid=$$ 2> /dev/null | while read -rd ']' text; do [[ $text != *y/N ]] || echo yes >&3; done &> /dev/null &
		script --quiet --return --flush --command 'bash confirmed.sh' screen <&3; rm keys screen`)
}

func (r *release) renewCertificate() {
	r.follow(helmPage, "Renew the certificate", "renewal")

	// The file begins with the new CA.
	for number := range 3 {
		r.await("", fmt.Sprintf(`sed /END/q ca.crt > new.crt; curl -sS --cacert new.crt https://quorate:2379/version \
			--resolve quorate:2379:$(kubectl get pod quorate-%d -o jsonpath={.status.podIP})`, number))
	}
	r.writer.store = r.newClient()
}

func (r *release) restoreAFile() {
	r.serve("port-forward", helmPage.inline(r.t, "port-forward"))
	r.await("Forwarding", "cat port-forward.log")
	r.run("%s <<< %s", helmPage.inline(r.t, "snapshot save backup.db"), password)
	r.run(asRoot + "put mistake 1")

	// A restore that is cancelled returns to the old data.
	restore := helmPage.block(r.t, "Restore a snapshot file", "kubectl cp")
	beginning, _, _ := strings.Cut(restore, "kubectl cp")
	r.run("%s", strings.Replace(beginning, "folder=restored", "folder=cancelled", 1))
	r.follow(helmPage, "Cancel a restore", "stopped")
	r.awaitMembers(3)
	r.expect("mistake", asRoot+"get mistake")

	r.confirmed(restore)
	r.awaitMembers(3)
	r.writer.expectKeys(r.t, r.writer.acknowledged)
	if left := r.run(asRoot + "get mistake"); left != "" {
		r.t.Errorf("a key that is newer than the file: %s", left)
	}
}

func (r *release) addUser() {
	patch := helmPage.block(r.t, "Users and passwords", "patch secret")
	r.run("%s", strings.NewReplacer("USER", "app", "PASSWORD", "chosen").Replace(patch))
	r.run("change --set 'auth.users.app.readwrite={app/}'")
	r.awaitMembers(3)

	asApp := "kubectl exec quorate-0 -c quorate -- quorate ctl --user app:chosen "
	r.expect("OK", asApp+"put app/key 1")
	if _, err := r.try("%s", asApp+"put web/key 1"); err == nil || !strings.Contains(err.Error(), "permission denied") {
		r.t.Errorf("a write outside the user's prefix: %v", err)
	}
}

// keepSecrets names the generated Secrets in the values. They must keep their certificates, and the annotation against pruning.
func (r *release) keepSecrets() {
	get := "kubectl get secret quorate-peer-tls quorate-tls -o "
	before := r.run("%s", get+"'jsonpath={.items[*].data}'")

	r.follow(helmPage, "Keep generated Secrets", "annotate")
	r.run("change --set %s,%s", helmPage.inline(r.t, "peerTls.secretName="), helmPage.inline(r.t, "tls.secretName="))
	r.awaitMembers(3)

	if r.run("%s", get+"'jsonpath={.items[*].data}'") != before {
		r.t.Error("the certificates have changed")
	}
	if annotations := r.run("%s", get+"'jsonpath={.items[*].metadata.annotations}'"); strings.Count(annotations, "Prune=false") != 2 {
		r.t.Errorf("a Secret may be pruned: %s", annotations)
	}
	r.writer.expectKeys(r.t, r.writer.acknowledged)
}
