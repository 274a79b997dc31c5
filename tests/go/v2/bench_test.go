package v2

import (
	"context"
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"quorate/tests/harness"
)

// TestBench has `quorate bench` write and read through the v2 API of both servers, and looks at what it wrote.
func TestBench(t *testing.T) {
	t.Parallel()
	for _, server := range pair(t) {
		t.Run(server.Name, func(t *testing.T) {
			bench := func(words ...string) (string, int, error) {
				ctx, cancel := context.WithTimeout(context.Background(), 2*harness.ReadyLimit)
				defer cancel()
				words = append([]string{"bench"}, words...)
				words = append(words, "-w", "json", "--endpoints", server.ClientURL, "--key-space", "50", "--total", "500")
				command := exec.CommandContext(ctx, harness.Programs(t).Control, words...)
				command.Args[0] = "quorate"
				out, err := command.Output()
				var found struct{ Succeeded, Failed int }
				if wrong := json.Unmarshal(out, &found); wrong != nil {
					t.Fatalf("%v: %s", wrong, out)
				}
				return string(out), found.Succeeded, err
			}
			if out, succeeded, err := bench("v2-get"); err == nil || succeeded != 0 || !strings.Contains(out, "Key not found") {
				t.Fatalf("there is nothing to read yet: %v, %s", err, out)
			}
			for _, words := range [][]string{{"v2-set"}, {"v2-get", "--fill"}} {
				if out, succeeded, err := bench(words...); err != nil || succeeded != 500 {
					t.Fatalf("%v: %v, %s", words, err, out)
				}
			}
			answer := ask(server, request{method: "GET", path: "/v2/keys/bench?recursive=true"})
			if count := strings.Count(answer, `"value":"`); count != 50 {
				t.Errorf("%d keys: %s", count, answer)
			}
		})
	}
}

// TestBenchKubernetes plays a small cluster twice on each server. Only the second run may compact.
func TestBenchKubernetes(t *testing.T) {
	t.Parallel()
	harness.OnBoth(t, func(t *testing.T, binary string) {
		server := harness.Single(t, binary)
		ctx, cancel := context.WithTimeout(context.Background(), 2*harness.ReadyLimit)
		defer cancel()
		kv := pb.NewKVClient(server.Conn())

		play := func(flags ...string) {
			t.Helper()
			words := []string{"bench", "kubernetes", "-w", "json", "--endpoints", server.ClientURL, "--nodes", "60", "--duration", "500ms"}
			command := exec.CommandContext(ctx, harness.Programs(t).Control, append(words, flags...)...)
			command.Args[0] = "quorate"
			out, err := command.CombinedOutput()
			var report struct {
				Parts []struct {
					Name              string
					Succeeded, Failed int
				}
			}
			if err != nil || json.Unmarshal(out, &report) != nil || len(report.Parts) != 5 {
				t.Fatalf("%v: %v, %s", flags, err, out)
			}
			// Two leases, a node, a pod and an event are due. Three watchers see all of them except the event.
			wanted := map[string]int{"write": 5, "watch delay": 12, "read": 75, "page": 1}
			for _, part := range report.Parts {
				if count, fixed := wanted[part.Name]; part.Failed != 0 || fixed && part.Succeeded != count {
					t.Errorf("%v: %+v, wanted %d successes", flags, part, count)
				}
			}
		}
		readHistory := func() error {
			_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("any"), Revision: 2})
			return err
		}
		keys := func(first, end string) int {
			reply, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(first), RangeEnd: []byte(end)}, grpc.MaxCallRecvMsgSize(16<<20))
			harness.Must(t, err)
			for _, pair := range reply.Kvs {
				if strings.Contains(string(pair.Key), "/events/") != (pair.Lease != 0) {
					t.Errorf("%s has the lease %d", pair.Key, pair.Lease)
				}
			}
			return len(reply.Kvs)
		}

		play()
		if err := readHistory(); err != nil {
			t.Errorf("the history must stay without --compact: %v", err)
		}
		play("--compact=300ms")
		if err := readHistory(); err == nil || !strings.Contains(err.Error(), "compacted") {
			t.Errorf("the history must be gone after --compact: %v", err)
		}

		// Each node has 12 objects, and each run leaves one event.
		if all, own := keys("\x00", "\x00"), keys("bench/kubernetes/", "bench/kubernetes0"); all != 722 || own != 722 {
			t.Errorf("%d keys, %d of them with the prefix", all, own)
		}
	})
}
