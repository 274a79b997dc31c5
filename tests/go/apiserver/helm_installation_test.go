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
	// These commits have the charts of 0.4.0 and of 0.7.0.
	firstCommit, lastCommit = "ff33791", "0992b926"
	// rolloutLimit is how long the controllers may take to replace all pods on a busy machine.
	rolloutLimit = 4 * time.Minute
	// syncPause spares the API server, which each sync asks for all pods.
	syncPause = 500 * time.Millisecond
)

func podName(number int) string { return fmt.Sprintf("%s-%d", release, number) }

func replicaName(number int) string { return fmt.Sprintf("%s-replica-%d", release, number) }

// releasedChart unpacks the chart of a release.
func releasedChart(t *testing.T, commit string) string {
	folder := t.TempDir()
	script := `git -C ../../.. archive "$1" deploy/helm deploy/prometheus | tar -x -C "$2"`
	if said, err := exec.Command("sh", "-c", script, "-", commit, folder).CombinedOutput(); err != nil {
		t.Fatalf("the chart of %s: %v: %s", commit, err, said)
	}
	return filepath.Join(folder, "deploy/helm/quorate")
}

// controlPlane is an API server with Kubernetes' own controllers.
type controlPlane struct {
	*kubernetes
	kubeconfig string
}

// withControllers runs these controllers on an API server.
func withControllers(t *testing.T, k *kubernetes, controllers string) controlPlane {
	c := controlPlane{k, filepath.Join(t.TempDir(), "kubeconfig")}
	Must(t, os.WriteFile(c.kubeconfig, fmt.Appendf(nil, `{apiVersion: v1, kind: Config, current-context: tests,
contexts: [{name: tests, context: {cluster: tests, user: admin}}], users: [{name: admin, user: {token: %q}}],
clusters: [{name: tests, cluster: {server: %q, insecure-skip-tls-verify: true}}]}`, token, c.url), 0o600))
	Beside(t, "kube-controller-manager", "--kubeconfig="+c.kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--controllers="+controllers)
	return c
}

func startControlPlane(t *testing.T) controlPlane {
	// No controller here would release a deleted claim. The other two flags save CPU time.
	k := start(t, []*Server{Single(t, Programs(t).Server)}, "--disable-admission-plugins=StorageObjectInUseProtection",
		"--etcd-compaction-interval=0", "--enable-priority-and-fairness=false")
	c := withControllers(t, k, "statefulset,disruption,job,garbagecollector")

	class := object{"provisioner": "tests", "allowVolumeExpansion": true,
		"metadata": object{"name": "growing", "annotations": object{"storageclass.kubernetes.io/is-default-class": "true"}}}
	Must(t, c.ask("POST", "/apis/storage.k8s.io/v1/storageclasses", class, nil))
	return c
}

// installation is a release of the chart in a namespace of its own, as an operator sees it.
type installation struct {
	*kubelet
	kubeconfig string
	chart      string
}

func newInstallation(t *testing.T, c controlPlane) *installation {
	namespace := strings.ToLower(filepath.Base(t.Name()))
	Must(t, c.ask("POST", "/api/v1/namespaces", object{"metadata": object{"name": namespace}}, nil))
	i := &installation{newKubelet(t, c.kubernetes, namespace), c.kubeconfig, chart}
	i.secret("passwords", object{"root": "secret", "web": "page"})
	return i
}

func (i *installation) secret(name string, content object) {
	Must(i.t, i.k.ask("POST", i.path("secrets"), object{"metadata": object{"name": name}, "stringData": content}, nil))
}

func (i *installation) setPath(name string) string {
	return "/apis/apps/v1/namespaces/" + i.namespace + "/statefulsets/" + name
}

// until lets the pods make progress until a condition holds.
func (i *installation) until(what string, condition func() error) {
	i.t.Helper()
	pace := time.NewTicker(syncPause)
	defer pace.Stop()
	Eventually(i.t, rolloutLimit, what, func() error {
		i.sync()
		err := condition()
		if err != nil {
			<-pace.C
		}
		return err
	})
}

// helm installs or upgrades the release.
func (i *installation) helm(flags ...string) (string, error) {
	i.t.Helper()
	// These pods keep their addresses, so a rollout need not wait for DNS caches.
	if i.chart == chart {
		flags = append([]string{"--set=minReadySeconds=5"}, flags...)
	}

	// The API server validates the objects, too, and needs far less CPU time for it.
	return i.runHelm(append([]string{"upgrade", "--install", release, i.chart, "--disable-openapi-validation", "--history-max=2"}, flags...)...)
}

func (i *installation) uninstall() {
	i.t.Helper()
	if said, err := i.runHelm("uninstall", release); err != nil {
		i.t.Fatalf("%v: %s", err, said)
	}
}

func (i *installation) helmCommand(words ...string) *exec.Cmd {
	command := exec.Command("helm", append(words, "--namespace", i.namespace)...)
	command.Env = append(os.Environ(), "HOME="+i.folder, "KUBECONFIG="+i.kubeconfig, "GOGC=off")
	return command
}

// runHelm lets the pods make progress while a command of Helm runs.
func (i *installation) runHelm(words ...string) (string, error) {
	i.t.Helper()
	command := i.helmCommand(words...)
	said := &Log{}
	command.Stdout, command.Stderr = said, said
	Must(i.t, command.Start())
	defer command.Process.Kill()
	exited := make(chan error, 1)
	go func() { exited <- command.Wait() }()

	var result error
	i.until("helm", func() error {
		select {
		case result = <-exited:
			return nil
		default:
			return Wanted("it still runs: %s", said.Text())
		}
	})
	return said.Text(), result
}

// set changes some values as the manual does, and returns the chart's notes.
func (i *installation) set(settings string, flags ...string) string {
	i.t.Helper()
	said, err := i.helm(append(flags, "--reuse-values", "--set", settings)...)
	if err != nil {
		i.t.Fatalf("%s: %v: %s", settings, err, said)
	}
	return said
}

// refuses expects an upgrade to fail for a reason.
func (i *installation) refuses(reason string, flags ...string) {
	i.t.Helper()
	if said, err := i.helm(flags...); err == nil || !strings.Contains(said, reason) {
		i.t.Fatalf("%v is not refused with %q: %v: %s", flags, reason, err, said)
	}
}

// exec is `kubectl exec` in the first pod.
func (i *installation) exec(line string) (string, error) {
	p, exists := i.pods[podName(0)]
	if !exists {
		return "", Wanted("the first pod does not exist")
	}
	said, err := i.command(p, p.Spec.Containers[0], strings.Fields(line)...).CombinedOutput()
	return string(said), err
}

// await repeats a command until it succeeds and prints a text.
func (i *installation) await(line, text string) {
	i.t.Helper()
	i.until(line, func() error {
		if said, err := i.exec(line); err != nil || !strings.Contains(said, text) {
			return Wanted("%v: %s", err, said)
		}
		return nil
	})
}

// awaitPods waits until the StatefulSets have rolled out this many ready pods, and no others.
func (i *installation) awaitPods(count int) {
	i.t.Helper()
	i.until("the rollout", func() error {
		pods, ready := 0, 0
		for name := range i.addresses {
			if _, exists := i.pods[name]; exists {
				pods++
			}
			if process := i.running[name]; process != nil && process.isReady {
				ready++
			}
		}
		if pods != count || ready != count {
			return Wanted("%d pods, of which %d are ready", pods, ready)
		}

		var sets struct {
			Items []struct {
				Metadata struct{ Generation int }
				Status   struct{ ObservedGeneration, UpdatedReplicas, ReadyReplicas int }
			}
		}
		Must(i.t, i.k.ask("GET", i.setPath(""), nil, &sets))
		updated := 0
		for _, set := range sets.Items {
			if set.Status.ObservedGeneration == set.Metadata.Generation {
				updated += min(set.Status.UpdatedReplicas, set.Status.ReadyReplicas)
			}
		}
		if updated != count {
			return Wanted("%+v", sets.Items)
		}
		return nil
	})
}

// awaitMembers waits for the rollout, and until the cluster has just these members.
func (i *installation) awaitMembers(voters, replicas int) {
	i.t.Helper()
	i.awaitPods(voters + replicas)
	i.until("the members", func() error {
		said, err := i.exec(asRoot + "member list")
		if err != nil || strings.Count(said, ", started") != voters+replicas || strings.Count(said, "\n") != voters+replicas ||
			strings.Count(said, "false") != voters {
			return Wanted("%v: %s", err, said)
		}
		return nil
	})
}

// awaitNotReady waits until Kubernetes knows that a pod which runs is not ready.
func (i *installation) awaitNotReady(name string) {
	i.t.Helper()
	i.until(name, func() error {
		if process := i.running[name]; process == nil || process.isReady {
			return Wanted("a process that is not ready")
		}
		return nil
	})
}

// awaitReason waits until a member gives a reason for not being ready.
func (i *installation) awaitReason(name, reason string) {
	i.t.Helper()
	i.until(reason, func() error {
		if err := i.probe(name, "/readyz"); err == nil || !strings.Contains(err.Error(), reason) {
			return Wanted("%v", err)
		}
		return nil
	})
}

// uids identifies the voters' present pods.
func (i *installation) uids() (all []string) {
	for number := range 5 {
		all = append(all, i.pods[podName(number)].Metadata.UID)
	}
	return all
}

// crash kills a member, and its container stays down.
func (i *installation) crash(name string) {
	i.running[name].stop(syscall.SIGKILL)
	i.report(i.running[name], "Running", false)
}

func (i *installation) delete(object string) {
	i.t.Helper()
	Must(i.t, i.k.ask("DELETE", i.path(object), nil, nil))
}

// orphanPods deletes the voters' StatefulSet, and leaves its pods running.
func (i *installation) orphanPods() {
	i.t.Helper()
	Must(i.t, i.k.ask("DELETE", i.setPath(release), object{"propagationPolicy": "Orphan"}, nil))
	i.until("the deletion of the StatefulSet", func() error {
		if err := i.k.ask("GET", i.setPath(release), nil, nil); err == nil || !strings.Contains(err.Error(), "404") {
			return Wanted("%v", err)
		}
		return nil
	})
}

// loseVolumes takes the data of some members at the same moment. Their StatefulSet then makes new pods and claims.
func (i *installation) loseVolumes(names ...string) {
	for _, name := range names {
		i.running[name].stop(syscall.SIGKILL)
		i.delete("persistentvolumeclaims/data-" + name)
		i.delete("pods/" + name)
	}
}

// mayEvict asks whether `kubectl drain` could take a pod.
func (i *installation) mayEvict(name string) error {
	eviction := object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": name}}
	return i.k.ask("POST", i.path("pods/"+name+"/eviction?dryRun=All"), eviction, nil)
}

// handshake connects to the first pod with OpenSSL's strictest checks, under the name of the Service.
func (i *installation) handshake(authority string) error {
	file := filepath.Join(i.folder, "trusted.crt")
	Must(i.t, os.WriteFile(file, []byte(authority), 0o600))
	said, err := exec.Command("openssl", "s_client", "-connect", i.addresses[podName(0)]+":2379", "-CAfile", file, "-brief",
		"-verify_hostname", release+"."+i.namespace+".svc", "-verify_return_error", "-x509_strict").CombinedOutput()
	if err != nil {
		return Wanted("%v: %s", err, said)
	}
	return nil
}
