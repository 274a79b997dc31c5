package kubelet

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	. "quorate/tests/harness"
)

// workstationAddress is also that of the router, the load balancer and the DNS server.
const workstationAddress = "10.0.0.254"

func nodeName(number int) string    { return fmt.Sprint("node", number) }
func nodeAddress(number int) string { return fmt.Sprint("10.0.0.", 10+number) }
func podNetwork(number int) string  { return fmt.Sprintf("10.244.%d.0/24", number) }

func networkPlugins() string { return cmp.Or(os.Getenv("CNI_PATH"), "/usr/lib/cni") }

// startNetwork creates the bridge that connects the workstation and the nodes.
func (w *workstation) startNetwork() {
	w.run(`ip link set lo up; ip link add lan address 02:00:00:00:00:fe up type bridge; ip address add %s/24 dev lan`, workstationAddress)
	w.t.Cleanup(func() { w.run("ip link delete lan") })
}

// installNodePrograms fills the directory that each node has as /usr/local/bin.
func (w *workstation) installNodePrograms() {
	for _, name := range nodePrograms {
		w.install(name, "programs/"+name)
	}
	for _, name := range []string{"systemctl", "sudo"} {
		w.install(absolute(w.t, "node/"+name), "programs/"+name)
	}
	w.install(Programs(w.t).Control, "programs/quorate")
	w.install(Of36(w.t, "etcdutl"), "programs/etcdutl")
}

// startNode boots one of count nodes, up to its container runtime.
func (w *workstation) startNode(number, count int, pause image) {
	name := nodeName(number)
	directory := filepath.Join("nodes", name)
	w.writeNodeFiles(number, pause)

	cgroups, err := makeCgroups(filepath.Join(filepath.Base(os.Getenv(stateVariable)), name))
	w.t.Cleanup(func() { Must(w.t, removeCgroups(cgroups)) })
	Must(w.t, err)
	var list strings.Builder
	for _, c := range cgroups {
		fmt.Fprintln(&list, c.hierarchy, c.directory)
	}
	w.write(directory+"/cgroups", list.String())

	// All processes of a PID namespace exit with its first one.
	Must(w.t, os.MkdirAll(w.path("volumes"), 0o755))
	boot := exec.Command(absolute(w.t, "node/boot"), w.path(directory), w.path("programs"), networkPlugins(), w.path("volumes"))
	boot.Env = []string{"PATH=/usr/local/bin:/usr/sbin:/usr/bin"}
	boot.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC}
	var said Log
	boot.Stdout, boot.Stderr = &said, &said
	Must(w.t, boot.Start())
	w.t.Cleanup(func() {
		w.try("ip link delete %s", name)
		boot.Process.Kill()
		boot.Wait()
	})
	w.write(directory+"/pid", fmt.Sprint(boot.Process.Pid))

	Eventually(w.t, ReadyLimit, "the boot of "+name, func() error {
		if _, err := os.Stat(w.path(directory, "root/var/log/containerd.log")); err != nil {
			return Wanted("%s", said.Text())
		}
		return nil
	})
	w.connectNode(number, count, boot.Process.Pid)
	w.await("Server", "ssh "+name+" ctr version")
	w.load(name, pause)
}

func (w *workstation) writeNodeFiles(number int, pause image) {
	name := nodeName(number)
	for path, text := range map[string]string{
		"hostname":               name + "\n",
		"hosts":                  fmt.Sprintf("127.0.0.1 localhost\n%s %s\n", nodeAddress(number), name),
		"resolv.conf":            "",
		"passwd":                 "root:x:0:0::/root:/bin/bash\n",
		"group":                  "root:x:0:\n",
		"os-release":             "ID=linux\n",
		"machine-id":             rand.Text(),
		"containerd/config.toml": strings.ReplaceAll(read(w.t, "testdata/containerd.toml"), "PAUSE_IMAGE", pause.name),
		"cni/net.d/pods.conflist": fmt.Sprintf(`{"name": "pods", "cniVersion": "1.0.0", "plugins": [{"type": "bridge",
			"isDefaultGateway": true, "hairpinMode": true, "ipam": {"type": "host-local", "subnet": %q}}]}`, podNetwork(number)),
	} {
		w.write(filepath.Join("nodes", name, "root/etc", path), text)
	}
}

func (w *workstation) connectNode(number, count, pid int) {
	name := nodeName(number)
	w.run("ip link add %s master lan up type veth peer name eth0 netns %d", name, pid)

	script := fmt.Sprintf("ip link set lo up; ip link set eth0 up; ip address add %s/24 dev eth0; ip route add default via %s",
		nodeAddress(number), workstationAddress)
	for other := 1; other <= count; other++ {
		if other != number {
			script += fmt.Sprintf("; ip route add %s via %s", podNetwork(other), nodeAddress(other))
		}
	}
	w.run("ssh %s 'set -e; %s; echo 1 > /proc/sys/net/ipv4/ip_forward'", name, script)
}
