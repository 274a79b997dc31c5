package apiserver

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

const (
	chart   = "../../../deploy/helm/quorate"
	release = "quorate"
)

// installation is a release of the chart in a real API server. The test plays the controllers of its StatefulSet and its Jobs.
type installation struct {
	*kubelet
	settings []string
	hooks    bool
}

func podName(number int) string { return fmt.Sprintf("%s-%d", release, number) }

func (i *installation) members() (set workload) {
	Must(i.t, i.k.ask("GET", "/apis/apps/v1/namespaces/default/statefulsets/"+release, nil, &set))
	return set
}

// helm installs or upgrades the release, and meanwhile does what the cluster would.
func (i *installation) helm(settings ...string) {
	i.t.Helper()
	i.settings = append(i.settings, settings...)
	command := exec.Command("helm", "upgrade", "--install", release, chart, "--set", strings.Join(i.settings, ","),
		"--kube-apiserver", i.k.url, "--kube-token", token, "--kube-insecure-skip-tls-verify", fmt.Sprintf("--no-hooks=%t", !i.hooks))
	command.Env = append(os.Environ(), "HOME="+i.folder)
	said := &Log{}
	command.Stdout, command.Stderr = said, said
	Must(i.t, command.Start())
	defer command.Process.Kill()
	ended := make(chan error, 1)
	go func() { ended <- command.Wait() }()

	Eventually(i.t, 2*startLimit, "helm", func() error {
		i.runJob("shrink")
		i.scale()
		i.runJob("users")
		select {
		case err := <-ended:
			if err != nil {
				i.t.Fatalf("%v: %s", err, said.Text())
			}
			return nil
		default:
			return Wanted("it still runs: %s", said.Text())
		}
	})
	i.scale()
}

// scale starts and stops pods until there are as many as the StatefulSet says.
func (i *installation) scale() {
	var set workload
	if i.k.ask("GET", "/apis/apps/v1/namespaces/default/statefulsets/"+release, nil, &set) != nil {
		return
	}
	for number := range len(i.addresses) {
		pod := podName(number)
		if _, runs := i.running[pod]; runs && number >= set.Spec.Replicas {
			i.stop(pod, syscall.SIGTERM)
		} else if !runs && number < set.Spec.Replicas {
			i.start(pod, set.Spec.Template.Spec)
		}
	}
}

// runJob runs a hook that has not succeeded yet.
func (i *installation) runJob(name string) {
	path := "/apis/batch/v1/namespaces/default/jobs/" + release + "-" + name
	var job struct {
		workload
		Status struct{ Succeeded int }
	}
	if i.k.ask("GET", path, nil, &job) != nil || job.Status.Succeeded > 0 {
		return
	}
	if name == "users" {
		i.scale()
	}
	if said, err := i.command(name, job.Spec.Template.Spec).CombinedOutput(); err != nil {
		i.t.Fatalf("the job %s: %v: %s", name, err, said)
	}

	var whole object
	Must(i.t, i.k.ask("GET", path, nil, &whole))
	now := time.Now().UTC().Format(time.RFC3339)
	whole["status"] = object{"succeeded": 1, "startTime": now, "completionTime": now,
		"conditions": []object{{"type": "SuccessCriteriaMet", "status": "True"}, {"type": "Complete", "status": "True"}}}
	Must(i.t, i.k.ask("PUT", path+"/status", whole, nil))
}

// exec is `kubectl exec` in the first pod.
func (i *installation) exec(line string) (string, error) {
	said, err := i.command(podName(0), i.members().Spec.Template.Spec, strings.Fields(line)...).CombinedOutput()
	return string(said), err
}

// await repeats a command until it succeeds and prints a text so often.
func (i *installation) await(line, text string, times int) {
	i.t.Helper()
	Eventually(i.t, 2*ReadyLimit, line, func() error {
		if said, err := i.exec(line); err != nil || strings.Count(said, text) != times {
			return Wanted("%v: %s", err, said)
		}
		return nil
	})
}

// awaitAll waits until all pods are ready, and the cluster has just these as members.
func (i *installation) awaitAll() {
	i.t.Helper()
	set := i.members()
	for number := range set.Spec.Replicas {
		i.awaitReady(podName(number), set.Spec.Template.Spec)
	}
	i.await("quorate ctl --user root:secret member list", "started", set.Spec.Replicas)
	i.await("quorate ctl --user root:secret member list", "false", set.Spec.Replicas)
}

func (i *installation) loseVolume(number int) {
	i.stop(podName(number), syscall.SIGKILL)
	Must(i.t, os.RemoveAll(filepath.Join(i.folder, "data-"+podName(number))))
}

// The procedures of docs/helm.md, from the installation to the loss of all volumes.
func TestTheChart(t *testing.T) {
	k := start(t, []*Server{Single(t, Programs(t).Server)})
	secret := func(name string, content object) {
		Must(t, k.ask("POST", "/api/v1/namespaces/default/secrets", object{"metadata": object{"name": name}, "stringData": content}, nil))
	}
	secret("passwords", object{"root": "secret", "web": "page"})
	secret("key", object{"key": strings.Repeat("0123456789abcdef", 4)})
	place := t.TempDir()
	i := &installation{kubelet: newKubelet(t, k, podName(0), podName(1), podName(2), podName(3), podName(4)), hooks: true}
	const get = "quorate ctl --user web:page get web/a"

	i.helm("tls.enabled=true", "auth.enabled=true", "auth.secretName=passwords", "auth.users.web.readwrite={web/,old/}",
		"backup.url="+place, "backup.keySecret=key", "extraArgs={--bcrypt-cost=4}")
	i.awaitAll()
	i.await("quorate ctl --user web:page put web/a kept", "OK", 1)
	if said, err := i.exec("quorate ctl get web/a"); err == nil {
		t.Errorf("without a user: %s", said)
	}
	certificate := i.data("secrets", release+"-peer-tls")["ca.crt"]

	i.loseVolume(0)
	i.scale()
	i.awaitAll()
	i.await(get, "kept", 1)

	i.helm("replicas=5", "auth.users.web.readwrite={web/}")
	i.awaitAll()
	if said, _ := i.exec("quorate ctl --user web:page put old/a 1"); !strings.Contains(said, "permission denied") {
		t.Errorf("a prefix that was taken away: %s", said)
	}

	i.helm("replicas=3", "image.tag=next")
	for number := 2; number >= 0; number-- {
		i.stop(podName(number), syscall.SIGTERM)
		i.scale()
		i.awaitAll()
	}
	if i.data("secrets", release+"-peer-tls")["ca.crt"] != certificate {
		t.Error("an upgrade has changed the authority")
	}

	i.await("quorate ctl --user root:secret backup status", "Everything is uploaded", 1)
	for number := range 3 {
		i.loseVolume(number)
	}
	i.scale()
	Eventually(t, ReadyLimit, "the refusal to begin empty", func() error {
		said, _ := exec.Command("curl", "--silent", "http://"+i.addresses[podName(0)]+":2381/readyz").Output()
		if !strings.Contains(string(said), "holds this cluster's data") {
			return Wanted("%s", said)
		}
		return nil
	})
	i.await("quorate recover --yes", "The cluster serves again", 1)
	i.awaitAll()
	i.await(get, "kept", 1)

	// The cluster goes back to the revision of that key.
	i.await("quorate ctl --user web:page put web/a mistake", "OK", 1)
	i.hooks = false
	if i.helm("stopped=true"); len(i.running) > 0 {
		t.Fatal("pods run on")
	}
	i.helm("stopped=false", "storage.folder=restored")
	i.await("quorate recover --yes --to=2", "The cluster serves again", 1)
	i.awaitAll()
	i.await(get, "kept", 1)

	// No Job runs when the members found their cluster again.
	i.helm("backup.url=", "backup.keySecret=")
	for number := range 3 {
		i.loseVolume(number)
	}
	i.scale()
	i.awaitAll()
	if said, _ := i.exec("quorate ctl get web/a"); !strings.Contains(said, "user name is empty") {
		t.Errorf("the new cluster is open: %s", said)
	}
}

func TestTheChartRestartsNoPodThatTheQuorumNeeds(t *testing.T) {
	k := start(t, []*Server{Single(t, Programs(t).Server)})
	upgrade := func(settings string) (string, error) {
		command := exec.Command("helm", "upgrade", "--install", release, chart, "--set", settings,
			"--kube-apiserver", k.url, "--kube-token", token, "--kube-insecure-skip-tls-verify")
		command.Env = append(os.Environ(), "HOME="+t.TempDir())
		said, err := command.CombinedOutput()
		return string(said), err
	}
	allows := func(settings string) {
		t.Helper()
		if said, err := upgrade(settings); err != nil {
			t.Fatalf("%s: %v: %s", settings, err, said)
		}
	}
	ready := func(number int) {
		const pods = "/api/v1/namespaces/default/pods"
		var pod object
		spec := object{"containers": []object{{"name": "quorate", "image": "quorate"}}}
		Must(t, k.ask("POST", pods, object{"metadata": object{"name": podName(number)}, "spec": spec}, &pod))
		pod["status"] = object{"conditions": []object{{"type": "Ready", "status": "True"}}}
		Must(t, k.ask("PUT", pods+"/"+podName(number)+"/status", pod, nil))
	}

	allows("image.tag=a")
	ready(1)
	ready(2)
	if said, err := upgrade("image.tag=b"); err == nil || !strings.Contains(said, "Not ready: quorate-0") {
		t.Errorf("with one pod down: %v: %s", err, said)
	}
	allows("image.tag=a,disruptionBudget.enabled=false")
	allows("image.tag=b,restartWithoutSpare=true")
	ready(0)
	allows("image.tag=c")
}

func TestTheChartsMonitorsWatchTheirOwnRelease(t *testing.T) {
	said, err := exec.Command("helm", "template", "a", chart, "--set=monitoring.enabled=true", "--show-only=templates/monitoring.yaml").Output()
	Must(t, err)
	text, job := string(said), "quorate/default/a-quorate"
	if !strings.Contains(text, "replacement: "+job) || !strings.Contains(text, `job="`+job+`"`) || strings.Contains(text, `job=~"quorate`) {
		t.Errorf("%s", text)
	}

	for _, wrong := range []string{"replicas=0", "quotaBytes=8Gi", "auth.enabled=true", "auth.users.web.read={a}", "tls.requireClientCertificates=true"} {
		if exec.Command("helm", "template", "a", chart, "--set="+wrong).Run() == nil {
			t.Errorf("%s is accepted", wrong)
		}
	}
}
