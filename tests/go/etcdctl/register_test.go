package etcdctl

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// register starts `quorate ctl register`.
func register(t *testing.T, server *Server, words ...string) *exec.Cmd {
	t.Helper()
	command := exec.Command(Programs(t).Control, append([]string{"ctl", "--endpoints", server.ClientURL, "register", "--ttl", "10"}, words...)...)
	command.Args[0] = "quorate"
	command.Stderr = &Log{}
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	return command
}

// awaitInstance waits until the key s/i has this address; "" is for no key.
func awaitInstance(t *testing.T, client *clientv3.Client, address string) {
	t.Helper()
	Eventually(t, ReadyLimit, "the instance "+address, func() error {
		found, err := client.Get(t.Context(), "s/i")
		if err != nil {
			return err
		}
		if is := len(found.Kvs) == 1 && strings.Contains(string(found.Kvs[0].Value), address); is != (address != "") {
			return Wanted("%v", found.Kvs)
		}
		return nil
	})
}

// `ctl register` watches its key as well as its lease. An instance that another one of the same name replaced, or that was
// deleted, is registered again when the key is free.
func TestARegistrationOutlivesItsNamesake(t *testing.T) {
	t.Parallel()
	server := Single(t, Programs(t).Server)
	client := Client(t, server)
	stays := register(t, server, "s", "i", "stays:1")
	awaitInstance(t, client, "stays:1")
	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		comes := register(t, server, "s", "i", "comes:2")
		awaitInstance(t, client, "comes:2")
		comes.Process.Signal(signal)
		comes.Wait()
		awaitInstance(t, client, "stays:1")
	}
	if _, err := client.Delete(t.Context(), "s/i"); err != nil {
		t.Fatal(err)
	}
	awaitInstance(t, client, "stays:1")
	stays.Process.Signal(syscall.SIGINT)
	if err := stays.Wait(); err != nil {
		t.Error(err)
	}
	awaitInstance(t, client, "")
}

// A process that has lost its lease may have been replaced meanwhile. It must not send clients back to its own address.
func TestARegistrationThatReturnsLeavesItsSuccessorAlone(t *testing.T) {
	t.Parallel()
	server := Single(t, Programs(t).Server)
	client := Client(t, server)
	old := register(t, server, "s", "i", "old:1")
	awaitInstance(t, client, "old:1")
	found, err := client.Get(t.Context(), "s/i")
	Must(t, err)
	_, err = client.Put(t.Context(), "s/i", "new:2")
	Must(t, err)
	_, err = client.Revoke(t.Context(), clientv3.LeaseID(found.Kvs[0].Lease))
	Must(t, err)

	Eventually(t, ReadyLimit, "the return", func() error {
		if _, since, _ := strings.Cut(old.Stderr.(*Log).Text(), "registering again"); !strings.Contains(since, "waiting until that registration ends") {
			return Wanted("%q", since)
		}
		return nil
	})
	awaitInstance(t, client, "new:2")
	_, err = client.Delete(t.Context(), "s/i")
	Must(t, err)
	awaitInstance(t, client, "old:1")
}

// On SIGTERM `ctl register` passes the signal on to its command and waits for it. The instance stays registered until the
// command has ended.
func TestARegisteredCommandEndsInItsOwnTime(t *testing.T) {
	t.Parallel()
	server := Single(t, Programs(t).Server)
	client := Client(t, server)
	folder := t.TempDir()
	script := `trap 'while [ ! -e go ]; do sleep 0.02; done; exit 9' TERM; touch ready; while :; do sleep 0.02; done`
	running := register(t, server, "s", "i", "a:1", "--", "sh", "-c", "cd "+folder+"; "+script)
	awaitInstance(t, client, "a:1")
	Eventually(t, ReadyLimit, "the command", func() error {
		_, err := os.Stat(folder + "/ready")
		return err
	})
	running.Process.Signal(syscall.SIGTERM)
	awaitInstance(t, client, "a:1")
	if err := os.WriteFile(folder+"/go", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	var ended *exec.ExitError
	if err := running.Wait(); !errors.As(err, &ended) || ended.ExitCode() != 9 {
		t.Errorf("the command's exit code: %v", err)
	}
	awaitInstance(t, client, "")
}
