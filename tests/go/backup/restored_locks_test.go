package backup

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestOnlyQueuesWaitAfterARestoreThatRaisesTheRevision(t *testing.T) {
	p := newPlace(t)
	file := filepath.Join(t.TempDir(), "snapshot.db")
	p.expect(p.ctl(Begun(NewServer(t, Programs(t).Server, "m")), "snapshot", "save", file), 0, "")

	restored := func(flags ...string) *Server {
		s := NewServer(t, Programs(t).Server, "m")
		words := []string{"utl", "snapshot", "restore", file, "--data-dir", s.DataDir, "--name=m", "--initial-cluster=m=" + s.PeerURL,
			"--initial-advertise-peer-urls", s.PeerURL}
		p.expect(RunTool(t, "", p.quorate, append(words, flags...)...), 0, "")
		return Begun(s)
	}
	// create puts a key that ends with its lease's id after the prefix. With a slash between them, it is a queue's key.
	create := func(s *Server, prefix string, limit time.Duration) error {
		client := Client(t, s)
		lease, err := client.Grant(t.Context(), 300)
		Must(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		_, err = client.Txn(ctx).Then(clientv3.OpPut(fmt.Sprintf("%s%x", prefix, lease.ID), "", clientv3.WithLease(lease.ID))).Commit()
		return err
	}
	Must(t, create(restored("--bump-revision=0"), "job/", ReadyLimit))

	s := restored()
	p.expect(p.ctl(s, "lease", "list"), 0, "found 0 leases")
	Must(t, create(s, "instance-", ReadyLimit))
	if err := create(s, "job/", 2*time.Second); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("the lock does not wait for a lost holder: %v", err)
	}
	p.expect(p.ctl(s, "health"), 0, "locks and elections wait for")
	p.expect(p.ctl(s, "lease", "revoke", "7061757365"), 0, "")
	Must(t, create(s, "job/", ReadyLimit))
}
