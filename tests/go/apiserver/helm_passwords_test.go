package apiserver

import (
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

const (
	generatedSecret = release + "-passwords"
	withoutUsers    = "auth.enabled=false"
	noUser          = "user name is empty"
)

// expectClosedFromTheStart lets a stranger read from each voter's own address, which a pod has before it is ready. No startup probe
// runs until all of them have answered.
func (i *installation) expectClosedFromTheStart(voters int) {
	i.t.Helper()
	i.isDelayed = func(name string) bool { return i.running[name] != nil }
	defer func() { i.isDelayed = func(string) bool { return false } }()

	answers := make(chan string, voters)
	for number := range voters {
		go func() {
			var text []byte
			Within(rolloutLimit, func() error {
				url := "http://" + i.addresses[podName(number)] + ":2379/v3/kv/range"
				reply, err := (&http.Client{Transport: &http.Transport{}}).Post(url, "", strings.NewReader(`{"key": "YQ==", "serializable": true}`))
				if err != nil {
					return err
				}
				defer reply.Body.Close()
				text, err = io.ReadAll(reply.Body)
				return err
			})
			answers <- string(text)
		}()
	}

	i.until("the first answers", func() error {
		if len(answers) < voters {
			return Wanted("%d have answered", len(answers))
		}
		return nil
	})
	for range voters {
		if answer := <-answers; !strings.Contains(answer, noUser) {
			i.t.Errorf("a stranger gets %s", answer)
		}
	}
}

// follow runs the command of the notes. The simulated kubelet stands in for `kubectl exec`.
func (i *installation) follow(notes string) string {
	i.t.Helper()
	parts := regexp.MustCompile(`(kubectl get secret .*) \|\n +kubectl exec -i .* quorate-0 .*-- (.*)`).FindStringSubmatch(notes)
	if parts == nil {
		i.t.Fatalf("the notes do not show how to connect: %s", notes)
	}
	get := exec.Command("sh", "-c", parts[1])
	get.Env = append(os.Environ(), "HOME="+i.folder, "KUBECONFIG="+i.kubeconfig)
	password, err := get.Output()
	Must(i.t, err)

	first := i.pods[podName(0)]
	command := i.command(first, first.Spec.Containers[0], strings.Fields(parts[2])...)
	command.Stdin = strings.NewReader(string(password))
	said, _ := command.CombinedOutput()
	return string(said)
}

// setPassword changes one key of the generated Secret, as the manual does.
func (i *installation) setPassword(user, password string) {
	i.t.Helper()
	Must(i.t, i.k.ask("PATCH", i.path("secrets/"+generatedSecret), object{"stringData": object{user: password}}, nil))
}

// as is the command line of a user of the generated Secret.
func (i *installation) as(user string) string {
	return "quorate ctl --user " + user + ":" + i.data("secrets", generatedSecret)[user] + " "
}

// expectPasswords checks which Secret the voters' pods get their passwords from, if any.
func (i *installation) expectPasswords(wanted string) {
	i.t.Helper()
	var set struct{ Spec struct{ Template pod } }
	Must(i.t, i.k.ask("GET", i.setPath(release), nil, &set))
	found := ""
	for _, volume := range set.Spec.Template.Spec.Volumes {
		if volume.Name == "passwords" {
			found = volume.Secret.SecretName
		}
	}
	if found != wanted {
		i.t.Fatalf("the pods have the passwords %q instead of %q", found, wanted)
	}
}

// reset upgrades or installs without --reuse-values.
func (i *installation) reset(settings string) string {
	i.t.Helper()
	said, err := i.helm("--set", settings)
	if err != nil {
		i.t.Fatalf("%s: %v: %s", settings, err, said)
	}
	return said
}

func generatedPasswords(t *testing.T, i *installation) {
	i.isDelayed = func(string) bool { return true }
	notes := i.reset("replicas=2")
	i.expectClosedFromTheStart(2)
	i.awaitPods(2)
	root := i.as("root")
	if said := i.follow(notes); strings.Count(said, ", started") != 2 {
		t.Errorf("the command of the notes: %s", said)
	}

	// The token is no secret, so the peer port must answer nobody without the members' certificate.
	stranger := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	_, err := stranger.Get("https://" + i.addresses[podName(0)] + ":2380/members")
	if err == nil || !strings.Contains(err.Error(), "certificate required") {
		t.Errorf("the peer port without a certificate: %v", err)
	}

	i.setPassword("web", "page")
	i.reset("replicas=2,auth.users.web.readwrite={web/}")
	i.await(i.as("web")+"put web/a 1", "OK")
	if said, err := i.runHelm("test", release); err != nil {
		t.Errorf("%v: %s", err, said)
	}

	// No Job runs when the cluster bootstraps again.
	i.loseVolumes(podName(0), podName(1))
	i.expectClosedFromTheStart(2)
	i.await(i.as("web")+"put web/a kept", "OK")

	i.awaitPods(2)
	i.set("replicas=1,removeMembers=quorate-1")
	i.uninstall()
	i.awaitPods(0)
	i.reset("replicas=1")
	i.awaitPods(1)
	i.await(root+"get web/a", "kept")
	if i.as("root") != root {
		t.Error("the Secret has another password")
	}

	// A new password would not be the one in the data.
	i.delete("secrets/" + generatedSecret)
	i.refuses("cannot find its Secret", "--reuse-values")
}

// The clients of an open release of chart 0.7.0 keep their access until the values ask for passwords.
func openRelease(t *testing.T, i *installation) {
	const values = "replicas=1"
	i.chart = releasedChart(t, lastCommit)
	i.set(values)
	i.await("quorate ctl put a kept", "OK")

	i.chart = chart
	if said := i.set(values, "--dry-run=server"); strings.Contains(said, generatedSecret) {
		t.Errorf("an upgrade with --reuse-values has passwords: %s", said)
	}
	for range 2 {
		i.reset(values)
		i.expectPasswords("")
	}
	i.awaitPods(1)
	i.await("quorate ctl get a", "kept")

	// A new release may neither be open nor lock out the clients of the data, unless its values say so.
	i.uninstall()
	i.awaitPods(0)
	i.refuses("Set auth.enabled=false", "--set="+values)
	i.delete("configmaps/" + release + "-data-directories")
	i.refuses("Set auth.enabled=false", "--set="+values)
	i.set(values + "," + withoutUsers)
	i.awaitPods(1)
	i.await("quorate ctl get a", "kept")

	i.set("auth.enabled=true")
	i.awaitPods(1)
	i.await(i.as("root")+"get a", "kept")
	if said, _ := i.exec("quorate ctl get a"); !strings.Contains(said, noUser) {
		t.Errorf("without a user: %s", said)
	}
}

// A release of chart 0.7.0 keeps its own Secret, even if that has the name of the generated one.
func ownPasswords(t *testing.T, i *installation) {
	const stopped = withoutProcesses + ",stopped=true"
	i.secret(generatedSecret, object{"root": "mine"})
	i.chart = releasedChart(t, lastCommit)
	i.set(stopped + ",auth.enabled=true,auth.secretName=" + generatedSecret)

	i.chart = chart
	i.reset(stopped)
	i.expectPasswords(generatedSecret)
	if manifest, err := i.runHelm("get", "manifest", release); err != nil || strings.Contains(manifest, "kind: Secret") {
		t.Errorf("the chart has taken over the Secret: %v: %s", err, manifest)
	}

	i.set("auth.secretName=passwords")
	i.reset(stopped)
	i.expectPasswords("passwords")
	i.reset(stopped + "," + withoutUsers)
	i.expectPasswords("")
	i.set("auth.enabled=true")
	i.expectPasswords("passwords")
}

// Helm leaves the generated Secret alone, whatever the operator has done to it.
func changedPasswords(t *testing.T, i *installation) {
	const values = withoutProcesses + ",stopped=true,auth.users.app.read={app/}"
	const web = "auth.users.web.read={web/}"
	i.set(values)
	wanted := i.data("secrets", generatedSecret)
	if len(wanted["root"]) != 32 || len(wanted["app"]) != 32 || wanted["root"] == wanted["app"] {
		t.Fatalf("the generated passwords: %v", wanted)
	}
	expectKept := func(step string) {
		t.Helper()
		if found := i.data("secrets", generatedSecret); !reflect.DeepEqual(found, wanted) {
			t.Fatalf("%s leaves %v instead of %v", step, found, wanted)
		}
	}

	wanted["root"] = "recreated"
	i.delete("secrets/" + generatedSecret)
	i.secret(generatedSecret, object{"root": "recreated", "app": wanted["app"]})
	i.set(values, "--history-max=0")
	expectKept("an upgrade")
	i.refuses("has no password for web", "--reuse-values", "--set="+web)

	wanted["root"], wanted["web"] = "patched", "page"
	i.setPassword("root", "patched")
	i.setPassword("web", "page")
	i.set(web+",auth.secretName="+generatedSecret, "--history-max=0")
	expectKept("an upgrade that names the Secret")

	if said, err := i.runHelm("rollback", release, "1"); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	expectKept("a rollback")
	i.uninstall()
	expectKept("an uninstallation")
}

// An open release does not ignore a Secret, and a password in the data is never generated again.
func doubtfulPasswords(t *testing.T, i *installation) {
	const stopped = withoutProcesses + ",stopped=true"
	i.refuses("Restored data has its own passwords", "--set="+withoutProcesses+",restore.enabled=true")
	i.chart = releasedChart(t, lastCommit)
	i.set(withoutProcesses + ",replicas=1")
	i.until("the claim", func() error { return i.k.ask("GET", i.path("persistentvolumeclaims/data-"+podName(0)), nil, nil) })
	i.chart = chart
	i.refuses("auth.secretName has no effect", "--set="+stopped+",auth.secretName=passwords")

	i.chart = releasedChart(t, lastCommit)
	i.set("stopped=true," + withUsers)
	i.uninstall()
	i.chart = chart
	i.refuses("cannot find its Secret", "--set="+stopped+",auth.enabled=true")

	// The passwords stay in the data while the release runs without them.
	i.secret(generatedSecret, object{"root": "secret"})
	i.set(stopped + ",auth.enabled=true")
	i.set(withoutUsers)
	i.delete("secrets/" + generatedSecret)
	i.refuses("cannot find its Secret", "--reuse-values", "--set=auth.enabled=true")
}

func TestARenderingMustSayWhetherItHasPasswords(t *testing.T) {
	for _, settings := range []string{"replicas=3", "auth.enabled=true", "auth.secretName=mine"} {
		if said, err := render(chart, ownPeerSecret, "--set="+settings); err == nil || !strings.Contains(said, "set auth.enabled=false") {
			t.Errorf("%s: %v: %s", settings, err, said)
		}
	}
	for settings, sets := range map[string]int{withoutUsers: 0, "auth.enabled=true,auth.secretName=a-quorate-passwords": 2} {
		said, err := render(chart, ownPeerSecret, "--set=readReplicas.count=1,"+settings)
		if err != nil || strings.Count(said, "ETCD_QUORATE_USERS_FILE") != sets || strings.Contains(said, "kind: Secret") {
			t.Errorf("%s: %v: %s", settings, err, said)
		}
	}
}
