package faults

// The log holds the writes that a prefix's quota has refused beside those that it has admitted, so every replay must tell them
// apart as the recording release did.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

const (
	fullPrefixFixtures = "testdata/full_prefix"
	overQuota          = "an operator has limited"

	plainObject     = "k8s\x00\x0a\x00\x12\x07\x0a\x05\x0a\x01p\x38\x01"
	markedObject    = "k8s\x00\x0a\x00\x12\x09\x0a\x07\x0a\x01p\x38\x01\x4a\x00"
	evictedPod      = "k8s\x00\x12\x1c\x1a\x1a\x12\x18\x0a\x10DisruptionTarget\x12\x04True"
	encryptedObject = "k8s:enc:aescbc:v1:key:"
)

// TestAFullPrefixOfEveryRelease opens a killed member's folder, a snapshot and a backup, and compares each with the keys that the
// recording release has served. UPGRADE_RECORD=VERSION first adds those of the program that LAST_RELEASE names.
func TestAFullPrefixOfEveryRelease(t *testing.T) {
	t.Parallel()
	if version := os.Getenv("UPGRADE_RECORD"); version != "" {
		recordFullPrefix(t, LastRelease(t), filepath.Join(fullPrefixFixtures, version))
	}
	if !OursIsQuorate(t) {
		t.Skip("the folders are ours")
	}
	archives, err := filepath.Glob(filepath.Join(fullPrefixFixtures, "*", "*.gz"))
	if err != nil || len(archives) == 0 {
		t.Fatalf("no recording: %v", err)
	}
	for _, archive := range archives {
		t.Run(strings.TrimPrefix(archive, fullPrefixFixtures+"/"), func(t *testing.T) {
			expected, err := os.ReadFile(filepath.Join(filepath.Dir(archive), "keys.txt"))
			Must(t, err)
			c := openOld(t, archive)
			for _, s := range c.Members {
				s.Start("", "new")
			}
			c.AwaitReady()
			if found := tenantKeys(t, c.Members[0]); found != string(expected) {
				t.Errorf("the keys are:\n%s", found)
			}
			c.Equal()
		})
	}
}

// Members of both releases must decide each write alike, whichever of them has received it.
func TestRollingUpgradeWithAFullPrefix(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, LastRelease(t), 3)
	for step, s := range c.Members {
		c.Change(s, syscall.SIGTERM, Programs(t).Server)
		c.AwaitReady()
		if step == 2 {
			(&field{t: t}).awaitLevel(newestLevel, c.Members...)
		}
		fillPrefix(t, c.Members[step%2], fmt.Sprintf("tenant/%d/", step))
		c.Equal()
	}
}

func recordFullPrefix(t *testing.T, binary, folder string) {
	place := t.TempDir()
	c := socketCluster(t, binary, "--quorate-backup-to="+place)
	for _, s := range c.Members {
		s.Start("", "new")
	}
	c.AwaitReady()
	s := c.Members[0]

	// The writes must follow the backup's full copy.
	awaitCommand(t, s, "Everything is uploaded", "backup", "status")
	fillPrefix(t, s, "tenant/")
	awaitCommand(t, s, "Everything is uploaded", "backup", "status")
	awaitCommand(t, s, "stopped", "backup", "stop")

	Must(t, os.MkdirAll(folder, 0o755))
	Must(t, os.WriteFile(filepath.Join(folder, "keys.txt"), []byte(tenantKeys(t, s)), 0o644))
	saveSnapshot(t, s, filepath.Join(folder, "saved.db.gz"))
	for _, s := range c.Members {
		s.Kill()
	}
	pack(t, filepath.Dir(s.DataDir), filepath.Join(folder, "killed.cluster.tar.gz"))
	pack(t, place, filepath.Join(folder, "continuous.backup.tar.gz"))
}

// awaitCommand runs `quorate ctl` until it prints a text.
func awaitCommand(t *testing.T, s *Server, wanted string, words ...string) {
	t.Helper()
	Eventually(t, ReadyLimit, strings.Join(words, " "), func() error {
		command := exec.Command(Programs(t).Control, append([]string{"ctl", "--endpoints", s.ClientURL}, words...)...)
		command.Args[0] = "quorate"
		if text, _ := command.CombinedOutput(); !strings.Contains(string(text), wanted) {
			return Wanted("%s", text)
		}
		return nil
	})
}

func tenantKeys(t *testing.T, s *Server) string {
	reply, err := Client(t, s).Get(limited(t), "tenant/", clientv3.WithPrefix())
	Must(t, err)
	var text strings.Builder
	for _, kv := range reply.Kvs {
		fmt.Fprintf(&text, "%s: %d bytes, version %d, revision %d\n", kv.Key, len(kv.Value), kv.Version, kv.ModRevision)
	}
	return text.String()
}

// A tenant writes below a prefix, and knows the size of each value there.
type tenant struct {
	t      *testing.T
	client *clientv3.Client
	prefix string
	sizes  map[string]int
}

// grow makes a value longer, and returns whether the quota has admitted that. The value is `head`, followed by spaces.
func (w *tenant) grow(key, head string, bytes int) bool {
	w.t.Helper()
	size := max(w.sizes[key]+bytes, len(head))
	ctx, cancel := context.WithTimeout(w.t.Context(), ReadyLimit)
	defer cancel()
	_, err := w.client.Txn(ctx).Then(clientv3.OpPut(w.prefix+key, head+strings.Repeat(" ", size-len(head)))).Commit()
	if err == nil {
		w.sizes[key] = size
	} else if !strings.Contains(err.Error(), overQuota) {
		w.t.Fatal(err)
	}
	return err == nil
}

// admit makes each value a little longer, which must pass.
func (w *tenant) admit(head string, bytes int, keys ...string) {
	w.t.Helper()
	for _, key := range keys {
		if !w.grow(key, head, bytes) {
			w.t.Fatalf("%s is refused", w.prefix+key)
		}
	}
}

// exhaust repeats a write until the quota refuses it. The first one must pass.
func (w *tenant) exhaust(write func(number int) bool) {
	w.t.Helper()
	count := 0
	for count < 1000 && write(count) {
		count++
	}
	if count == 0 || count == 1000 {
		w.t.Fatalf("%d writes have passed", count)
	}
}

// fillPrefix sets a quota, and uses up the room of each kind of write, from the least to the most important.
func fillPrefix(t *testing.T, s *Server, prefix string) {
	w := &tenant{t, Client(t, s), prefix, map[string]int{}}
	awaitCommand(t, s, prefix, "limit", "set", "prefix:"+prefix, "--bytes=40000")
	governing := strings.Fields("poddisruptionbudgets/a/x jobs/a/x deployments/a/x replicasets/a/x statefulsets/a/x persistentvolumes/x")
	w.admit(plainObject, 100, append(governing, "pods/a/x", "secrets/a/x", "x.io/widgets/a/x", "leases/a/x", "plain")...)

	w.exhaust(func(number int) bool { return w.grow(fmt.Sprint("large/", number), "", 5000) })
	w.exhaust(func(number int) bool { return w.grow(fmt.Sprint("small/", number), "", 40) })
	w.admit(plainObject, 2000, "pods/a/x")
	w.exhaust(func(int) bool { return w.grow("plain", "", 200) })
	w.exhaust(func(int) bool { return w.grow("plain", "", 60) })

	w.admit(plainObject, 100, governing...)
	w.exhaust(func(int) bool { return w.grow("secrets/a/x", encryptedObject, 500) })

	w.admit(evictedPod, 600, "pods/a/x")
	w.admit(`{"kind":"Pod","apiVersion":"v1","metadata":{},"status":{"conditions":[{"type":"DisruptionTarget","status":"True"}]}}`, 100, "pods/a/x")
	w.admit(`{"apiVersion":"x.io/v1","kind":"W","metadata":{"deletionTimestamp":"2027-01-01T00:00:00Z"}}`, 100, "x.io/widgets/a/x")
	w.admit(encryptedObject, 120, "secrets/a/x")
	w.exhaust(func(int) bool { return w.grow("pods/a/x", markedObject, 100) })

	w.admit(plainObject, 200, strings.Fields(`roles/kube-system/system:x rolebindings/kube-public/system:x leases/kube-node-lease/x
		serviceaccounts/kube-system/x services/specs/default/kubernetes services/endpoints/default/kubernetes
		endpointslices/default/kubernetes configmaps/kube-system/extension-apiserver-authentication namespaces/default
		namespaces/kube-system namespaces/kube-public namespaces/kube-node-lease clusterroles/system:x clusterroles/admin
		clusterroles/edit clusterroles/view clusterrolebindings/cluster-admin priorityclasses/system-x masterleases/x
		peerserverleases/x ranges/x servicecidrs/x ipaddresses/x apiservices/x flowschemas/x prioritylevelconfigurations/x`)...)
	for _, key := range []string{"roles/a/x", "clusterroles/x", "namespaces/a", "configmaps/kube-system/x", "leases/a/new"} {
		if w.grow(key, plainObject, 200) {
			t.Fatalf("%s is admitted", prefix+key)
		}
	}
	// Release 0.8.0 admits this write, and later ones refuse it.
	w.grow("leases/a/x", plainObject, 3000)
	w.exhaust(func(int) bool { return w.grow("ranges/x", plainObject, 10_000) })
}
