// Package kubelet runs the commands of docs/kubernetes.md and docs/helm.md on clusters of kubeadm, with real kubelets, containerd and
// runc, and with the images of packaging/build.
//
// The suite starts itself again in namespaces of its own, where it plays the operator's workstation, the network and the load balancer.
// Each node has further namespaces below those. So nothing has a route to the outside, and no process or mount outlives the suite.
// The tests run one after the other, because each cluster keeps two processors busy.
package kubelet

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
)

// stateVariable names the suite's temporary directory. Only the inner process has it.
const stateVariable = "KUBELET_STATE"

var (
	// nodePrograms are installed on each node.
	nodePrograms = []string{"kubeadm", "kubelet", "kubectl", "kube-proxy", "containerd", "containerd-shim-runc-v2", "ctr", "runc"}
	// otherPrograms go into images, or run on the workstation.
	otherPrograms = []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler", "busybox", "coredns", "helm", "weed", "ip",
		"script", "ss", "nft", "nsenter", "unshare", "curl"}
)

func TestMain(m *testing.M) {
	flag.Parse()
	run := runInNamespaces
	if os.Getenv(stateVariable) != "" {
		run = func() error { return runTests(m) }
	}

	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "FAIL:", err)
		os.Exit(1)
	}
}

func runTests(m *testing.M) error {
	if m.Run() != 0 {
		return errors.New("a test has failed")
	}
	if flag.Lookup("test.run").Value.String() != "" {
		return nil
	}
	return checkEveryBlockRan()
}

// runInNamespaces runs the tests in a child, and removes the cgroups and files that a killed child would leave behind.
func runInNamespaces() (err error) {
	if err := checkMachine(); err != nil {
		return fmt.Errorf("this machine cannot run a kubelet: %w", err)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}

	state, err := os.MkdirTemp("", "quorate-kubelet-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(state)) }()

	cgroups, err := makeCgroups(filepath.Base(state))
	defer func() { err = errors.Join(err, removeCgroups(cgroups)) }()
	if err != nil {
		return fmt.Errorf("this machine cannot run a kubelet: %w", err)
	}

	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	// The first process of a PID namespace must reap the orphans, or a node cannot exit. A shell does that.
	line := append([]string{"--net", "--pid", "--mount-proc", "--fork", "--kill-child", "bash", "-c", `"$0" "$@"; exit`, self}, os.Args[1:]...)
	child := exec.CommandContext(interrupted, "unshare", line...)
	child.Env = append(os.Environ(), stateVariable+"="+state)
	child.Stdout, child.Stderr = os.Stdout, os.Stderr
	return child.Run()
}

// checkMachine names everything that is missing.
func checkMachine() error {
	var problems []error
	if os.Geteuid() != 0 {
		problems = append(problems, errors.New("the suite needs root"))
	}
	if said, err := exec.Command("unshare", "--net", "--pid", "--mount", "--cgroup", "--fork", "true").CombinedOutput(); err != nil {
		problems = append(problems, fmt.Errorf("namespaces cannot be created: %v: %s", err, said))
	}
	if _, err := ownCgroups(); err != nil {
		problems = append(problems, err)
	}

	for _, name := range append(nodePrograms, otherPrograms...) {
		if _, err := exec.LookPath(name); err != nil {
			problems = append(problems, fmt.Errorf("%s is not in PATH", name))
		}
	}
	if _, err := os.Stat(filepath.Join(networkPlugins(), "bridge")); err != nil {
		problems = append(problems, fmt.Errorf("CNI_PATH must name the directory of the CNI plugins: %w", err))
	}
	return errors.Join(problems...)
}
