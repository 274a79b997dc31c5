package apiserver

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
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

func replicaName(number int) string { return fmt.Sprintf("%s-replica-%d", release, number) }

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

// pods are the pods that the StatefulSets ask for.
func (i *installation) pods() map[string]podSpec {
	var sets struct {
		Items []struct {
			workload
			Metadata struct{ Name string }
		}
	}
	Must(i.t, i.k.ask("GET", "/apis/apps/v1/namespaces/default/statefulsets", nil, &sets))

	pods := map[string]podSpec{}
	for _, set := range sets.Items {
		for number := range set.Spec.Replicas {
			pods[fmt.Sprintf("%s-%d", set.Metadata.Name, number)] = set.Spec.Template.Spec
		}
	}
	return pods
}

// scale starts and stops pods until there are as many as the StatefulSets say.
func (i *installation) scale() {
	pods := i.pods()
	for pod := range i.running {
		if _, stays := pods[pod]; !stays {
			i.stop(pod, syscall.SIGTERM)
		}
	}
	for pod, spec := range pods {
		if i.running[pod] == nil {
			i.start(pod, spec)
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

// awaitAll waits until all pods are ready, and the cluster has just these as members. Only those of the first StatefulSet vote.
func (i *installation) awaitAll() {
	i.t.Helper()
	pods := i.pods()
	for pod, spec := range pods {
		i.awaitReady(pod, spec)
	}
	i.await("quorate ctl --user root:secret member list", "started", len(pods))
	i.await("quorate ctl --user root:secret member list", "false", i.members().Spec.Replicas)
}

// route lets the name of a Service lead to a pod, for commands that start afterwards.
func (i *installation) route(service, pod string) {
	path := filepath.Join(i.folder, "hosts")
	hosts, err := os.ReadFile(path)
	Must(i.t, err)
	Must(i.t, os.WriteFile(path, fmt.Appendf(hosts, "%s %s.default.svc\n", i.addresses[pod], service), 0o600))
}

// isPassing tells whether a probe of a pod passes. The pod must answer.
func (i *installation) isPassing(pod, path string) bool {
	reply, err := i.k.client.Get("http://" + i.addresses[pod] + ":2381" + path)
	Must(i.t, err)
	reply.Body.Close()
	return reply.StatusCode == 200
}

func (i *installation) loseVolume(pod string) {
	i.stop(pod, syscall.SIGKILL)
	Must(i.t, os.RemoveAll(filepath.Join(i.folder, "data-"+pod)))
}

// The procedures of docs/helm.md, from the installation to the loss of all volumes.
func TestTheChart(t *testing.T) {
	t.Parallel()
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

	i.loseVolume(podName(0))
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
		i.loseVolume(podName(number))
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
		i.loseVolume(podName(number))
	}
	i.scale()
	i.awaitAll()
	if said, _ := i.exec("quorate ctl get web/a"); !strings.Contains(said, "user name is empty") {
		t.Errorf("the new cluster is open: %s", said)
	}
}

// The procedures of "Read replicas" in docs/helm.md.
func TestTheChartRunsReadReplicas(t *testing.T) {
	t.Parallel()
	k := start(t, []*Server{Single(t, Programs(t).Server)})
	passwords := object{"metadata": object{"name": "passwords"}, "stringData": object{"root": "secret"}}
	Must(t, k.ask("POST", "/api/v1/namespaces/default/secrets", passwords, nil))
	i := &installation{kubelet: newKubelet(t, k, podName(0), podName(1), replicaName(0), replicaName(1)), hooks: true}
	const ctl = "env ETCDCTL_ENDPOINTS=https://quorate-replicas.default.svc:2379 quorate ctl --user root:secret "

	i.helm("replicas=2", "tls.enabled=true", "auth.enabled=true", "auth.secretName=passwords", "extraArgs={--bcrypt-cost=4}")
	i.awaitAll()
	voters := i.members()
	i.helm("readReplicas.count=2")
	i.awaitAll()
	if !reflect.DeepEqual(i.members(), voters) {
		t.Error("replicas have changed the voters' pods")
	}
	i.route("quorate-replicas", replicaName(0))
	i.await(ctl+"put a kept", "OK", 1)

	i.helm("replicas=1")
	i.awaitAll()
	i.helm("readReplicas.count=1")
	i.awaitAll()

	i.loseVolume(replicaName(0))
	i.scale()
	i.awaitAll()
	i.await(ctl+"get a", "kept", 1)

	// A replica that is cut off leaves its Service, and the kubelet does not restart it.
	i.stop(podName(0), syscall.SIGKILL)
	Eventually(t, ReadyLimit, "a replica that is not ready", func() error {
		if i.isPassing(replicaName(0), i.pods()[replicaName(0)].Containers[0].ReadinessProbe.HTTPGet.Path) {
			return Wanted("it is ready")
		}
		return nil
	})
	if !i.isPassing(replicaName(0), "/livez") {
		t.Error("a replica that is cut off is not alive")
	}

	i.hooks = false
	if i.helm("stopped=true"); len(i.running) > 0 {
		t.Fatal("pods run on")
	}
	i.helm("stopped=false")
	i.awaitAll()

	i.hooks = true
	command := exec.Command("helm", "upgrade", release, chart, "--reuse-values", "--set=replicas=2,readReplicas.count=0",
		"--kube-apiserver", k.url, "--kube-token", token, "--kube-insecure-skip-tls-verify")
	command.Env = append(os.Environ(), "HOME="+i.folder)
	if said, _ := command.CombinedOutput(); !strings.Contains(string(said), "in separate upgrades") {
		t.Errorf("an upgrade that adds and removes members: %s", said)
	}
	i.helm("readReplicas.count=0")
	i.awaitAll()
}

func TestTheChartTellsReadReplicasFromVoters(t *testing.T) {
	said, err := exec.Command("helm", "template", release, chart, "--set=monitoring.enabled=true,readReplicas.count=1",
		"--set=nodeSelector.pool=voters,readReplicas.nodeSelector.zone=far").Output()
	Must(t, err)

	// The first selector of an object chooses its pods.
	block := regexp.MustCompile(`(?m)^ +(?:selector|matchLabels):\n((?: +app\.kubernetes\.io/.*\n)+)`)
	header := regexp.MustCompile(`(?m)^kind: (\w+)\nmetadata:\n  name: (.*)`)
	component := regexp.MustCompile(`component: (\w+)`)
	selected := map[string]string{}
	for _, document := range strings.Split(string(said), "\n---\n") {
		if selector := block.FindStringSubmatch(document); selector != nil {
			name := strings.Join(header.FindStringSubmatch(document)[1:], " ")
			selected[name] = "all"
			if found := component.FindStringSubmatch(selector[1]); found != nil {
				selected[name] = found[1]
			}
		}
	}
	wanted := map[string]string{
		"StatefulSet quorate": "member", "Service quorate": "member", "PodDisruptionBudget quorate": "member",
		"StatefulSet quorate-replica": "replica", "Service quorate-replicas": "replica", "PodDisruptionBudget quorate-replicas": "replica",
		"Service quorate-peers": "all", "PodMonitor quorate": "all",
	}
	if !reflect.DeepEqual(selected, wanted) {
		t.Errorf("the objects select %v", selected)
	}
	for _, nodes := range []string{`{"pool":"voters"}`, `{"zone":"far"}`} {
		if strings.Count(string(said), "nodeSelector: "+nodes) != 1 {
			t.Errorf("not exactly one StatefulSet runs on the nodes %s", nodes)
		}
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

	for _, wrong := range []string{"replicas=0", "readReplicas.count=-1", "readReplicas=2", "quotaBytes=8Gi", "auth.enabled=true", "auth.users.web.read={a}", "tls.requireClientCertificates=true"} {
		if exec.Command("helm", "template", "a", chart, "--set="+wrong).Run() == nil {
			t.Errorf("%s is accepted", wrong)
		}
	}
}
