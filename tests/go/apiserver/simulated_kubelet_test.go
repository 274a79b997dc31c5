package apiserver

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

const (
	// wrongTag is the tag of an image that no registry has.
	wrongTag = "wrong"
	// A ready pod is probed this often, and stays ready until so many probes in a row have failed.
	probePeriod      = 5 * time.Second
	failureThreshold = 3
)

// pod is what a kubelet reads of a pod.
type pod struct {
	Metadata struct{ Name, UID string }
	Spec     struct {
		RestartPolicy string
		Containers    []container
		Volumes       []struct {
			Name                  string
			Secret                *struct{ SecretName string }
			ConfigMap             *struct{ Name string }
			PersistentVolumeClaim *struct{ ClaimName string }
		}
	}
}

type container struct {
	Image         string
	Command, Args []string
	Env           []struct {
		Name, Value string
		ValueFrom   struct{ FieldRef, ConfigMapKeyRef, SecretKeyRef *struct{ Name, Key string } }
	}
	VolumeMounts   []struct{ Name, MountPath string }
	StartupProbe   struct{ Exec struct{ Command []string } }
	ReadinessProbe struct{ HTTPGet struct{ Path string } }
}

// process is the first container of a pod.
type process struct {
	pod
	command *exec.Cmd
	said    *Log
	exited  chan struct{}

	probed                          time.Time
	failures                        int
	hasStarted, isReady, isReported bool
}

func (p *process) stop(signal syscall.Signal) {
	p.command.Process.Signal(signal)
	<-p.exited
}

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// kubelet runs the pods of one namespace as processes, and reports their status. Each pod has a loopback address, a view of its own
// with its volumes, and a hosts file with the names of all pods. It acts only in sync, so the test decides when pods make progress.
type kubelet struct {
	t         *testing.T
	k         *kubernetes
	namespace string
	folder    string
	addresses map[string]string
	// pods has all pods of the last sync, and running has those whose image exists.
	pods    map[string]pod
	running map[string]*process
	// isDelayed keeps a pod from starting and from reporting its status, as a slow node does.
	isDelayed func(name string) bool
}

func newKubelet(t *testing.T, k *kubernetes, namespace string) *kubelet {
	l := &kubelet{t, k, namespace, t.TempDir(), map[string]string{}, nil, map[string]*process{}, func(string) bool { return false }}
	hosts := "127.0.0.1 localhost\n"
	for _, name := range []string{podName(0), podName(1), podName(2), podName(3), podName(4), replicaName(0), replicaName(1)} {
		l.addresses[name], _, _ = net.SplitHostPort(Address(t))
		hosts += fmt.Sprintf("%s %s.%s-peers.%s.svc\n", l.addresses[name], name, release, namespace)
	}
	hosts += fmt.Sprintf("%s %s-replicas.%s.svc\n", l.addresses[replicaName(0)], release, namespace)
	Must(t, os.WriteFile(filepath.Join(l.folder, "hosts"), []byte(hosts), 0o600))

	t.Cleanup(func() {
		for name, process := range l.running {
			process.stop(syscall.SIGKILL)
			if t.Failed() {
				t.Logf("log of %s:\n%s", name, process.said.Tail(15))
			}
		}
	})
	return l
}

// path is that of an object of the core API, such as "pods/NAME".
func (l *kubelet) path(object string) string {
	return "/api/v1/namespaces/" + l.namespace + "/" + object
}

// data is the content of a Secret or a ConfigMap.
func (l *kubelet) data(kind, name string) map[string]string {
	if kind == "configmaps" {
		var found struct{ Data map[string]string }
		Must(l.t, l.k.ask("GET", l.path(kind+"/"+name), nil, &found))
		return found.Data
	}

	var found struct{ Data map[string][]byte }
	Must(l.t, l.k.ask("GET", l.path(kind+"/"+name), nil, &found))
	texts := map[string]string{}
	for key, value := range found.Data {
		texts[key] = string(value)
	}
	return texts
}

// volume is the directory of a pod's volume. That of a claim lasts as long as the claim, and any other as long as the pod.
func (l *kubelet) volume(p pod, name string) string {
	owner, files := p.Metadata.UID, map[string]string{}
	for _, volume := range p.Spec.Volumes {
		switch {
		case volume.Name != name:
		case volume.Secret != nil:
			files = l.data("secrets", volume.Secret.SecretName)
		case volume.ConfigMap != nil:
			files = l.data("configmaps", volume.ConfigMap.Name)
		case volume.PersistentVolumeClaim != nil:
			var claim struct{ Metadata struct{ UID string } }
			status := l.path("persistentvolumeclaims/" + volume.PersistentVolumeClaim.ClaimName + "/status")
			Must(l.t, l.k.ask("PATCH", status, object{"status": object{"phase": "Bound"}}, &claim))
			owner = claim.Metadata.UID
		}
	}

	folder := filepath.Join(l.folder, name+"-"+owner)
	Must(l.t, os.MkdirAll(folder, 0o700))
	for file, content := range files {
		// A kubelet replaces a file in one step, since the container may be reading it.
		next := filepath.Join(l.folder, "next")
		Must(l.t, os.WriteFile(next, []byte(content), 0o600))
		Must(l.t, os.Rename(next, filepath.Join(folder, file)))
	}
	return folder
}

// command runs a program in a container. It also brings the pod's Secrets and ConfigMaps up to date.
func (l *kubelet) command(p pod, c container, words ...string) *exec.Cmd {
	variables := map[string]string{}
	expand := func(text string) string {
		text = regexp.MustCompile(`\$\(\w+\)`).ReplaceAllStringFunc(text, func(name string) string { return variables[name[2:len(name)-1]] })
		// The pods share one network and one root, so each listens at its own address, and its volumes lie below /mnt.
		return strings.NewReplacer("0.0.0.0", l.addresses[p.Metadata.Name], "=/data/", "=/mnt/data/").Replace(text)
	}
	environment := []string{"PATH=" + filepath.Dir(Programs(l.t).Control) + ":" + os.Getenv("PATH")}
	for _, variable := range c.Env {
		switch from := variable.ValueFrom; {
		case from.FieldRef != nil:
			variables[variable.Name] = p.Metadata.Name
		case from.ConfigMapKeyRef != nil:
			variables[variable.Name] = l.data("configmaps", from.ConfigMapKeyRef.Name)[from.ConfigMapKeyRef.Key]
		case from.SecretKeyRef != nil:
			variables[variable.Name] = l.data("secrets", from.SecretKeyRef.Name)[from.SecretKeyRef.Key]
		default:
			variables[variable.Name] = expand(variable.Value)
		}
		environment = append(environment, variable.Name+"="+variables[variable.Name])
	}

	script := fmt.Sprintf("mount -t tmpfs none /mnt; mount -t tmpfs none /etc; cp %q/hosts /etc\n", l.folder)
	for _, mount := range c.VolumeMounts {
		place := strings.NewReplacer("/data", "/mnt/data", "/tmp", "/mnt/tmp").Replace(mount.MountPath)
		script += fmt.Sprintf("mkdir -p %q; mount --bind %q %[1]q\n", place, l.volume(p, mount.Name))
	}
	line := []string{"--mount", "sh", "-ec", script + `exec "$@"`, "-"}
	for _, word := range words {
		line = append(line, expand(word))
	}
	command := exec.Command("unshare", line...)
	command.Env = environment
	return command
}

// sync stops the processes of deleted pods, starts those of new pods, and reports the status of all.
func (l *kubelet) sync() {
	var list struct{ Items []pod }
	Must(l.t, l.k.ask("GET", l.path("pods"), nil, &list))
	l.pods = map[string]pod{}
	for _, p := range list.Items {
		l.pods[p.Metadata.Name] = p
	}

	for name, process := range l.running {
		if l.pods[name].Metadata.UID != process.Metadata.UID {
			process.stop(syscall.SIGTERM)
			delete(l.running, name)
		}
	}
	for name, p := range l.pods {
		if l.isDelayed(name) {
			continue
		}
		if process := l.running[name]; process != nil {
			l.watch(process)
		} else if !strings.HasSuffix(p.Spec.Containers[0].Image, ":"+wrongTag) {
			l.start(p)
		}
	}
}

func (l *kubelet) start(p pod) {
	c := p.Spec.Containers[0]
	started := &process{pod: p, command: l.command(p, c, append(c.Command, c.Args...)...), said: &Log{}, exited: make(chan struct{})}
	started.command.Stdout, started.command.Stderr = started.said, started.said
	Must(l.t, started.command.Start())
	go func() {
		started.command.Wait()
		close(started.exited)
	}()
	l.running[p.Metadata.Name] = started
	l.report(started, "Running", false)
}

// watch reports what has changed about a process. No container restarts: a member exits only when the test kills it.
func (l *kubelet) watch(p *process) {
	if p.Spec.RestartPolicy == "Never" {
		l.watchJob(p)
		return
	}
	if p.isReady && p.failures == 0 && time.Since(p.probed) < probePeriod {
		return
	}

	p.probed = time.Now()
	c := p.Spec.Containers[0]
	if l.probe(p.Metadata.Name, c.ReadinessProbe.HTTPGet.Path) != nil {
		if p.failures++; p.isReady && p.failures >= failureThreshold {
			l.report(p, "Running", false)
		}
		return
	}

	// The startup probe would block while the member has no quorum, so it comes second here.
	p.failures = 0
	startup := c.StartupProbe.Exec.Command
	p.hasStarted = p.hasStarted || startup == nil || l.command(p.pod, c, startup...).Run() == nil
	if p.hasStarted && !p.isReady {
		l.report(p, "Running", true)
	}
}

// watchJob reports the exit of a Job's pod. After a failure, Kubernetes makes another pod.
func (l *kubelet) watchJob(p *process) {
	if p.hasExited() && !p.isReported {
		l.report(p, map[bool]string{true: "Succeeded", false: "Failed"}[p.command.ProcessState.Success()], false)
		p.isReported = true
	}
}

// probe asks a pod's port for metrics and health.
func (l *kubelet) probe(name, path string) error {
	return (&kubernetes{"http://" + l.addresses[name] + ":2381", l.k.client}).ask("GET", path, nil, nil)
}

func (l *kubelet) report(p *process, phase string, isReady bool) {
	p.isReady = isReady
	ready := object{"type": "Ready", "status": map[bool]string{true: "True", false: "False"}[isReady],
		"lastTransitionTime": time.Now().UTC().Format(time.RFC3339)}
	status := object{"metadata": object{"uid": p.Metadata.UID}, "status": object{"phase": phase, "conditions": []object{ready}}}

	// A controller may have deleted or replaced the pod meanwhile. The next sync finds that.
	if err := l.k.ask("PATCH", l.path("pods/"+p.Metadata.Name+"/status"), status, nil); err != nil {
		l.t.Logf("the status of %s: %v", p.Metadata.Name, err)
	}
}
