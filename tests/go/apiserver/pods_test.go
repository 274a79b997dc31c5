package apiserver

import (
	"encoding/base64"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// podSpec is what a kubelet reads of a pod.
type podSpec struct {
	Containers []struct {
		Command, Args []string
		Env           []struct {
			Name, Value string
			ValueFrom   struct{ FieldRef, ConfigMapKeyRef, SecretKeyRef *struct{ Name, Key string } }
		}
		VolumeMounts   []struct{ Name, MountPath string }
		StartupProbe   struct{ Exec struct{ Command []string } }
		ReadinessProbe struct{ HTTPGet struct{ Path string } }
	}
	Volumes []struct {
		Name      string
		Secret    *struct{ SecretName string }
		ConfigMap *struct{ Name string }
	}
}

type workload struct {
	Spec struct {
		Replicas int
		Template struct{ Spec podSpec }
	}
}

// kubelet runs the containers of the objects in an API server as processes. Each pod has a loopback address, a view of its own with
// its volumes, and a hosts file with the names of all pods.
type kubelet struct {
	t         *testing.T
	k         *kubernetes
	folder    string
	addresses map[string]string
	running   map[string]*exec.Cmd
}

func newKubelet(t *testing.T, k *kubernetes, pods ...string) *kubelet {
	l := &kubelet{t, k, t.TempDir(), map[string]string{}, map[string]*exec.Cmd{}}
	hosts := "127.0.0.1 localhost\n"
	for _, pod := range pods {
		l.addresses[pod], _, _ = net.SplitHostPort(Address(t))
		hosts += fmt.Sprintf("%s %s.%s-peers.default.svc\n", l.addresses[pod], pod, release)
	}
	Must(t, os.WriteFile(filepath.Join(l.folder, "hosts"), []byte(hosts), 0o600))
	t.Cleanup(func() {
		for pod := range l.running {
			l.stop(pod, syscall.SIGKILL)
		}
	})
	return l
}

// data is the content of a Secret or a ConfigMap.
func (l *kubelet) data(kind, name string) map[string]string {
	var found struct{ Data map[string]string }
	Must(l.t, l.k.ask("GET", "/api/v1/namespaces/default/"+kind+"/"+name, nil, &found))
	for key, value := range found.Data {
		if kind == "secrets" {
			decoded, err := base64.StdEncoding.DecodeString(value)
			Must(l.t, err)
			found.Data[key] = string(decoded)
		}
	}
	return found.Data
}

// volume is the folder of a pod's volume. One without a source is a claim, and outlives the pod.
func (l *kubelet) volume(pod, name string, spec podSpec) string {
	folder := filepath.Join(l.folder, name+"-"+pod)
	Must(l.t, os.MkdirAll(folder, 0o700))
	for _, volume := range spec.Volumes {
		var files map[string]string
		if volume.Name == name && volume.Secret != nil {
			files = l.data("secrets", volume.Secret.SecretName)
		} else if volume.Name == name && volume.ConfigMap != nil {
			files = l.data("configmaps", volume.ConfigMap.Name)
		}
		for file, content := range files {
			// A kubelet replaces a file in one step, since the container may be reading it.
			next := filepath.Join(l.folder, "next")
			Must(l.t, os.WriteFile(next, []byte(content), 0o600))
			Must(l.t, os.Rename(next, filepath.Join(folder, file)))
		}
	}
	return folder
}

// command is a pod's container, or `kubectl exec` in it if there are words.
func (l *kubelet) command(pod string, spec podSpec, words ...string) *exec.Cmd {
	container := spec.Containers[0]
	variables := map[string]string{}
	expand := func(text string) string {
		text = regexp.MustCompile(`\$\(\w+\)`).ReplaceAllStringFunc(text, func(name string) string { return variables[name[2:len(name)-1]] })
		// The pods share one network and one root, so each listens at its own address, and its data lies below /mnt.
		return strings.NewReplacer("0.0.0.0", l.addresses[pod], "=/data/", "=/mnt/data/").Replace(text)
	}
	environment := []string{"PATH=" + filepath.Dir(Programs(l.t).Control) + ":" + os.Getenv("PATH")}
	for _, variable := range container.Env {
		switch from := variable.ValueFrom; {
		case from.FieldRef != nil:
			variables[variable.Name] = pod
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
	for _, mount := range container.VolumeMounts {
		place := strings.NewReplacer("/data", "/mnt/data", "/tmp", "/mnt/tmp").Replace(mount.MountPath)
		script += fmt.Sprintf("mkdir -p %q; mount --bind %q %[1]q\n", place, l.volume(pod, mount.Name, spec))
	}
	if len(words) == 0 {
		words = append(container.Command, container.Args...)
	}
	line := []string{"--mount", "sh", "-ec", script + `exec "$@"`, "-"}
	for _, word := range words {
		line = append(line, expand(word))
	}
	command := exec.Command("unshare", line...)
	command.Env = environment
	return command
}

func (l *kubelet) start(pod string, spec podSpec) {
	said := &Log{}
	command := l.command(pod, spec)
	command.Stdout, command.Stderr = said, said
	Must(l.t, command.Start())
	l.running[pod] = command
	l.t.Cleanup(func() {
		if l.t.Failed() {
			l.t.Logf("log of %s:\n%s", pod, said.Tail(15))
		}
	})
}

func (l *kubelet) stop(pod string, signal syscall.Signal) {
	l.running[pod].Process.Signal(signal)
	l.running[pod].Wait()
	delete(l.running, pod)
}

func (l *kubelet) awaitReady(pod string, spec podSpec) {
	l.t.Helper()
	Eventually(l.t, 2*ReadyLimit, pod+" ready", func() error {
		if probe := spec.Containers[0].StartupProbe.Exec.Command; probe != nil {
			if said, err := l.command(pod, spec, probe...).CombinedOutput(); err != nil {
				return Wanted("the startup probe: %v: %s", err, said)
			}
		}
		reply, err := l.k.client.Get("http://" + l.addresses[pod] + ":2381" + spec.Containers[0].ReadinessProbe.HTTPGet.Path)
		if err != nil {
			return err
		}
		if reply.Body.Close(); reply.StatusCode != 200 {
			return Wanted("%s", reply.Status)
		}
		return nil
	})
}
