package v2

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"quorate/tests/harness"
)

// The paths of all directories above a deep key have 500 times its size. No file and no answer may hold them all.
func TestDeepKeysTakeLittleMemoryAndSurviveARestore(t *testing.T) {
	t.Parallel()
	programs := harness.Programs(t)
	member := harness.NewServer(t, programs.Server, "m0")
	member.Start("", "new")
	member.AwaitReady()
	member.AwaitLog("raised the cluster's feature level: older releases cannot take part")
	const keys = 16
	path := func(number int) string {
		return fmt.Sprint("/v2/keys/", number, strings.Repeat("/"+strings.Repeat("n", 60), 989))
	}
	for number := range keys {
		if answer := ask(member, request{method: "PUT", path: path(number), form: fmt.Sprint("value=", number)}); !strings.HasPrefix(answer, "201") {
			t.Fatalf("%.200s", answer)
		}
	}

	if answer := ask(member, request{method: "GET", path: "/v2/keys/?recursive=true"}); !strings.Contains(answer, "needs too much memory") {
		t.Errorf("a listing of 480 MB: %.200s", answer)
	}
	file := filepath.Join(t.TempDir(), "backup")
	tool(t, programs.Control, "--endpoints", member.Endpoint(), "snapshot", "save", file)
	if saved, err := os.Stat(file); err != nil || saved.Size() > 10<<20 {
		t.Errorf("the snapshot: %v, %v", saved, err)
	}
	if peak := member.MemoryPeak(); peak > 300<<20 {
		t.Errorf("the member took %d MiB", peak>>20)
	}

	member.Signal(syscall.SIGTERM)
	member.AwaitExit(harness.ReadyLimit)
	restored := harness.NewServer(t, programs.Server, "restored", "--enable-v2")
	tool(t, programs.Utility, append([]string{"snapshot", "restore", file}, newCluster(restored)...)...)
	for _, server := range []*harness.Server{member, restored} {
		server.Start("", "new")
		server.AwaitReady()
		for number := range keys {
			if answer := ask(server, request{method: "GET", path: path(number)}); !strings.Contains(answer, fmt.Sprintf(`"value":"%d"`, number)) {
				t.Errorf("key %d of %s: %.200s", number, server.Name, answer)
			}
		}
	}
}

// The quota bounds the memory only if a directory with one child takes no more than it counts, which is 257 bytes here.
func TestDirectoriesTakeNoMoreMemoryThanTheyCount(t *testing.T) {
	t.Parallel()
	member := harness.Single(t, harness.Programs(t).Server)
	const keys, names = 300, 990
	before := member.MemoryPeak()
	for number := range keys {
		path := fmt.Sprint("/v2/keys/", number, strings.Repeat("/a", names))
		if answer := ask(member, request{method: "PUT", path: path, form: "value=1"}); !strings.HasPrefix(answer, "201") {
			t.Fatalf("%.200s", answer)
		}
	}
	// The bound leaves room for the copy that a checkpoint makes.
	if each := (member.MemoryPeak() - before) / (keys * names); each > 2*257 {
		t.Errorf("a directory took %d bytes", each)
	}
}

func TestKeysWithATTLShareTheMemoryOfTheirDirectory(t *testing.T) {
	t.Parallel()
	member := harness.Single(t, harness.Programs(t).Server)
	directory := "/v2/keys/" + strings.Repeat("d", 60_000)
	for number := range 2_000 {
		path := fmt.Sprint(directory, "/", number, "/k?noValueOnSuccess=true")
		if answer := ask(member, request{method: "PUT", path: path, form: "value=1&ttl=3600"}); !strings.HasPrefix(answer, "201") {
			t.Fatalf("%.200s", answer)
		}
	}
	member.Signal(syscall.SIGTERM)
	member.AwaitExit(harness.ReadyLimit)
	member.Start("", "new")
	member.AwaitReady()
	if peak := member.MemoryPeak(); peak > 100<<20 {
		t.Errorf("the member took %d MiB", peak>>20)
	}

	ask(member, request{method: "PUT", path: directory + "/7/k", form: "value=1&ttl=1"})
	harness.Eventually(t, harness.ReadyLimit, "the end of the key", func() error {
		if answer := ask(member, request{method: "GET", path: directory + "/7/k"}); !strings.HasPrefix(answer, "404") {
			return harness.Wanted("%.200s", answer)
		}
		return nil
	})
}

// Each checkpoint holds the whole v2 tree, so a large tree must make checkpoints rare.
func TestWritesBesideALargeTreeCauseFewCheckpoints(t *testing.T) {
	t.Parallel()
	member := harness.Single(t, harness.Programs(t).Server)
	value := strings.Repeat("v", 1<<20)
	for number := range 64 {
		if answer := ask(member, request{method: "PUT", path: fmt.Sprintf("/v2/keys/%d?noValueOnSuccess=true", number), form: "value=" + value}); !strings.HasPrefix(answer, "201") {
			t.Fatalf("%.200s", answer)
		}
	}

	// With the newest events, a checkpoint has 128 MiB. One smaller checkpoint may still be under way.
	checkpoints := func() int { return strings.Count(member.LogText(), "saved snapshot to disk") }
	before, client := checkpoints(), harness.Client(t, member)
	for range 224 {
		_, err := client.Put(t.Context(), "key", value)
		harness.Must(t, err)
	}
	if count := checkpoints() - before; count > 3 {
		t.Errorf("224 MiB of puts caused %d checkpoints", count)
	}
}
