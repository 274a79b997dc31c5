package v2

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate/tests/harness"
)

// withV2 are the flags by which a program serves the v2 API.
func withV2(t *testing.T, binary string, flags ...string) []string {
	if binary == oldEtcd(t) {
		return append(flags, "--enable-v2=true")
	}
	return flags
}

// eachTree runs a test at etcd 3.4 and at us.
func eachTree(t *testing.T, test func(t *testing.T, binary string)) {
	for _, binary := range []string{oldEtcd(t), harness.Programs(t).Server} {
		t.Run(filepath.Base(binary), func(t *testing.T) {
			t.Parallel()
			test(t, binary)
		})
	}
}

// got is an answer's status and its node; the status is 0 if there is none.
func got(server *harness.Server, r request) (status int, action, value string, index uint64) {
	answer := ask(server, r)
	first, _, _ := strings.Cut(answer, "\n")
	status, _ = strconv.Atoi(first)
	var said struct {
		Action string
		Node   struct {
			Value         string
			ModifiedIndex uint64
		}
	}
	if json.Unmarshal([]byte(answer[strings.LastIndex(strings.TrimSpace(answer), "\n")+1:]), &said) != nil {
		return status, "", "", 0
	}
	return status, said.Action, said.Node.Value, said.Node.ModifiedIndex
}

// TestTheTreeOutlivesItsLeader kills the leader of three while a key runs out, requests wait for its end, and clients count
// by compare-and-swap: the key dies, not too early, whoever waited hears of it, and no count is lost or doubled.
func TestTheTreeOutlivesItsLeader(t *testing.T) {
	t.Parallel()
	eachTree(t, func(t *testing.T, binary string) {
		const ttl = 3 * time.Second
		cluster := harness.StartCluster(t, binary, 3, withV2(t, binary)...)
		leader, followers := cluster.Leader(), cluster.Followers()
		if status, _, _, _ := got(leader, request{method: "PUT", path: "/v2/keys/count", form: "value=0"}); status != http.StatusCreated {
			t.Fatalf("the first value is answered with %d", status)
		}
		var lock sync.Mutex
		counted, unknown := 0, 0
		sums := func() (int, int) {
			lock.Lock()
			defer lock.Unlock()
			return counted, unknown
		}
		var counting sync.WaitGroup
		end := make(chan struct{})
		for _, follower := range followers {
			counting.Go(func() {
				for {
					select {
					case <-end:
						return
					default:
					}
					status, _, value, _ := got(follower, request{method: "GET", path: "/v2/keys/count?quorum=true"})
					if status != http.StatusOK {
						continue
					}
					number, _ := strconv.Atoi(value)
					swap := request{method: "PUT", path: "/v2/keys/count", form: fmt.Sprintf("prevValue=%d&value=%d", number, number+1)}
					status, _, _, _ = got(follower, swap)
					lock.Lock()
					switch status {
					case http.StatusOK:
						counted++
					case http.StatusPreconditionFailed:
					default:
						unknown++
					}
					lock.Unlock()
				}
			})
		}
		goesOn := func(when string) {
			before, _ := sums()
			harness.Eventually(t, harness.ReadyLimit, "the count "+when, func() error {
				if now, unknown := sums(); now < before+20 {
					return harness.Wanted("20 more, got %d and %d unknown", now-before, unknown)
				}
				return nil
			})
		}
		goesOn("before")
		began := time.Now()
		status, _, _, index := got(leader, request{method: "PUT", path: "/v2/keys/brief", form: fmt.Sprint("value=x&ttl=", ttl.Seconds())})
		if status != http.StatusCreated {
			t.Fatalf("the brief key is answered with %d", status)
		}
		heard := make(chan string, len(followers))
		for _, follower := range followers {
			go func() {
				wait := request{method: "GET", path: fmt.Sprintf("/v2/keys/brief?wait=true&waitIndex=%d", index+1)}
				status, action, _, _ := got(follower, wait)
				heard <- fmt.Sprint(status, " ", action)
			}()
		}
		leader.CloseConn()
		leader.Kill()
		for range followers {
			if said := <-heard; said != "200 expire" {
				t.Errorf("whoever waits hears %q", said)
			}
		}
		if took := time.Since(began); took < ttl {
			t.Errorf("the key died after %s", took)
		}
		goesOn("after the leader's end")
		close(end)
		counting.Wait()
		_, _, value, _ := got(followers[0], request{method: "GET", path: "/v2/keys/count?quorum=true"})
		number, _ := strconv.Atoi(value)
		if counted, unknown := sums(); number < counted || number > counted+unknown {
			t.Errorf("counted to %d: %d were acknowledged, of %d nobody knows", number, counted, unknown)
		}
	})
}

// TestTheTreeComesWithASnapshot has a follower miss more than the others keep of their log: what it gets instead holds the
// tree with its directories, its times to live and its latest events.
func TestTheTreeComesWithASnapshot(t *testing.T) {
	t.Parallel()
	eachTree(t, func(t *testing.T, binary string) {
		// etcd 3.4 keeps 5,000 entries, whatever it is told; we keep 16 MiB, however many that are.
		missed, writers, value, flags := 5200, 200, "", []string{"--snapshot-count=100"}
		if binary != oldEtcd(t) {
			missed, writers, value, flags = 24, 2, strings.Repeat("x", 1<<20), append(flags, "--snapshot-catchup-entries=5")
		}
		cluster := harness.StartCluster(t, binary, 3, withV2(t, binary, flags...)...)
		leader, behind := cluster.Leader(), cluster.Followers()[0]
		behind.CloseConn()
		behind.Kill()
		// The log is the same for both APIs, and v3's fills it sooner.
		client := harness.Client(t, leader)
		var writing sync.WaitGroup
		for range writers {
			writing.Go(func() {
				for range missed / writers {
					ctx, cancel := context.WithTimeout(t.Context(), harness.CallLimit)
					_, err := client.Put(ctx, "fill", value)
					cancel()
					if err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		writing.Wait()
		var last uint64
		for _, r := range []request{
			{method: "PUT", path: "/v2/keys/d/e/f", form: "value=1"}, {method: "PUT", path: "/v2/keys/brief", form: "value=1&ttl=1000"},
			{method: "PUT", path: "/v2/keys/empty", form: "dir=true&ttl=1000"}, {method: "POST", path: "/v2/keys/queue", form: "value=1"},
			{method: "PUT", path: "/v2/keys/_hidden", form: "value=1"}, {method: "DELETE", path: "/v2/keys/d/e/f"},
		} {
			var status int
			if status, _, _, last = got(leader, r); status/100 != 2 {
				t.Fatalf("%s is answered with %d", r, status)
			}
		}
		cluster.Start(behind)
		behind.AwaitReady()
		shown := func(server *harness.Server, path string) string {
			return ttl.ReplaceAllString(ask(server, request{method: "GET", path: path}), `"ttl":N`)
		}
		latest := fmt.Sprint("/v2/keys/d/e/f?wait=true&waitIndex=", last)
		for _, path := range []string{"/v2/keys?recursive=true&sorted=true", "/v2/keys/_hidden", latest} {
			harness.Eventually(t, harness.ReadyLimit, path, func() error {
				if wanted, got := shown(leader, path), shown(behind, path); got != wanted {
					return harness.Wanted("%s\n\ngot %s", wanted, got)
				}
				return nil
			})
		}
		if page := ask(behind, request{method: "GET", path: "/metrics"}); !strings.Contains(page, "\netcd_network_snapshot_receive_success{From=") {
			t.Error("no snapshot came")
		}
	})
}
