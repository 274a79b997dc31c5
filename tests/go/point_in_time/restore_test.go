package pointintime

import (
	"context"
	"fmt"
	"math/rand"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// quorate runs a command of the program by its own name.
func quorate(t *testing.T, s *storage, words ...string) (string, error) {
	t.Helper()
	command := exec.Command(Programs(t).Control, words...)
	command.Args[0] = "quorate"
	command.Env = append(os.Environ(), s.environment...)
	text, err := command.CombinedOutput()
	return string(text), err
}

func succeeds(t *testing.T, s *storage, words ...string) string {
	t.Helper()
	text, err := quorate(t, s, words...)
	if err != nil {
		t.Fatalf("%s: %v\n%s", words, err, text)
	}
	return text
}

// change is what one revision did.
type change struct{ key, value string }

// past is what a writer did to a cluster, by revision.
type past struct {
	sync.Mutex
	changes map[int64]change
	newest  int64
	failed  int
}

// write changes keys until the end, and notes each change whose revision it learns.
func (p *past) write(c *clientv3.Client, end <-chan struct{}) {
	for number := 0; ; number++ {
		select {
		case <-end:
			return
		default:
		}
		made := change{fmt.Sprintf("key-%02d", rand.Intn(40)), fmt.Sprintf("%d %s", number, strings.Repeat("v", rand.Intn(300)))}
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		reply, err := c.Put(ctx, made.key, made.value)
		cancel()
		p.Lock()
		if err != nil {
			p.failed++
		} else {
			p.changes[reply.Header.Revision], p.newest = made, reply.Header.Revision
		}
		p.Unlock()
	}
}

// at is what the keys were at a revision. A write that failed may have happened: its key is not known from there on.
func (p *past) at(revision int64, from int64) map[string]string {
	keys := map[string]string{}
	for r := from; r <= revision; r++ {
		if made, known := p.changes[r]; known {
			keys[made.key] = made.value
		}
	}
	return keys
}

// compare reads a restored cluster.
func compare(t *testing.T, p *past, server *Server, revision int64) {
	t.Helper()
	reply, err := Client(t, server).Get(t.Context(), "key-", clientv3.WithPrefix())
	Must(t, err)
	want := p.at(revision, 0)
	for _, kv := range reply.Kvs {
		if _, known := p.changes[kv.ModRevision]; known && want[string(kv.Key)] != string(kv.Value) {
			t.Errorf("revision %d: %s has %.20q of revision %d, not %.20q", revision, kv.Key, kv.Value, kv.ModRevision, want[string(kv.Key)])
		}
	}
	if len(reply.Kvs) < len(want) {
		t.Errorf("revision %d: %d keys, not %d", revision, len(reply.Kvs), len(want))
	}
}

var uploader = regexp.MustCompile(`by member ([0-9a-f]+)`)

// Three members write to S3 while the network delays, refuses, loses and cuts requests, while nobody is there for a time, and while
// the member that uploads is killed. Then any moment can be restored, by ours and by real etcd.
func TestAnyRevisionIsRestoredFromS3AfterFaults(t *testing.T) {
	s := startStorage(t)
	programs := Programs(t)
	cluster := StartClusterOf(t, programs.Server, 3, func(member *Server) {
		member.Environment = s.environment
		member.AddFlags("--quorate-backup-to", s.url)
	})
	p := &past{changes: map[int64]change{}}
	end := make(chan struct{})
	var writing sync.WaitGroup
	writing.Go(func() { p.write(Client(t, cluster.Members...), end) })
	status := func() string {
		text, _ := quorate(t, s, "ctl", "--endpoints", cluster.Leader().ClientURL, "backup", "status")
		return text
	}
	await := func(words string) {
		t.Helper()
		Eventually(t, startLimit, words, func() error {
			if text := status(); !strings.Contains(text, words) {
				return Wanted("%s", text)
			}
			return nil
		})
	}
	Eventually(t, startLimit, "a first copy", func() error {
		if text := status(); !uploader.MatchString(text) || strings.Contains(text, "Nothing can be restored yet") {
			return Wanted("%s", text)
		}
		return nil
	})
	for _, fault := range []int32{late, refusing, deaf, cut} {
		before := s.struck.Load()
		s.fault.Store(fault)
		Eventually(t, startLimit, fmt.Sprint("requests that fault ", fault, " strikes"), func() error {
			if struck := s.struck.Load() - before; struck < 3 {
				return Wanted("%d", struck)
			}
			return nil
		})
	}
	s.fault.Store(well)
	uploads := uploader.FindStringSubmatch(status())[1]
	for _, member := range cluster.Members {
		if reply, err := member.Status(); err == nil && fmt.Sprintf("%x", reply.Header.MemberId) == uploads {
			member.Kill()
			Eventually(t, startLimit, "another member that uploads", func() error {
				if text := status(); strings.Contains(text, uploads) {
					return Wanted("%s", text)
				}
				return nil
			})
			cluster.Start(member)
			break
		}
	}
	s.fault.Store(down)
	await("cannot upload")
	s.fault.Store(well)
	await("running")
	Eventually(t, startLimit, "500 changes", func() error {
		p.Lock()
		defer p.Unlock()
		if len(p.changes) < 500 {
			return Wanted("%d, and %d failed", len(p.changes), p.failed)
		}
		return nil
	})
	close(end)
	writing.Wait()
	await("Everything is uploaded.")

	list := succeeds(t, s, "backup", "list", s.url)
	if strings.Count(list, "any moment from") != 1 {
		t.Errorf("there is a gap:\n%s", list)
	}
	first := int64(0)
	if _, err := fmt.Sscanf(list[strings.Index(list, "(revision"):], "(revision %d)", &first); err != nil {
		t.Fatal(err)
	}
	if verified := succeeds(t, s, "backup", "verify", s.url); !strings.Contains(verified, "The backup is whole") {
		t.Error(verified)
	}
	for _, revision := range []int64{p.newest, first + rand.Int63n(p.newest-first)} {
		folder, file := filepath.Join(t.TempDir(), "restored"), filepath.Join(t.TempDir(), "moment.db")
		ours := NewServer(t, programs.Server, "default")
		succeeds(t, s, "backup", "restore", s.url, "--to", fmt.Sprint(revision), "--data-dir", folder)
		ours.DataDir = folder
		ours.Start("", "new")
		ours.AwaitReady()
		compare(t, p, ours, revision)

		succeeds(t, s, "backup", "export", s.url, file, "--to", fmt.Sprint(revision))
		peer := NewServer(t, programs.Peer, "default")
		if text, err := exec.Command(programs.PeerUtility, "snapshot", "restore", file, "--data-dir", peer.DataDir).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, text)
		}
		peer.Start("", "new")
		peer.AwaitReady()
		compare(t, p, peer, revision)
	}
}
