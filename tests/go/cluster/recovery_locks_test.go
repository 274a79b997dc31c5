package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	. "quorate/tests/harness"
)

// lockWith takes a lock with etcd's recipe, or gives up after the limit.
func lockWith(t *testing.T, s *Server, name string, ttl int, limit time.Duration) error {
	session, err := concurrency.NewSession(Client(t, s), concurrency.WithTTL(ttl))
	Must(t, err)
	// The lease outlives the test's member, so no revocation is attempted.
	t.Cleanup(session.Orphan)
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	return concurrency.NewMutex(session, name).Lock(ctx)
}

func putWithTTL(t *testing.T, s *Server, key string, ttl int64) {
	client := Client(t, s)
	lease, err := client.Grant(within(t), ttl)
	Must(t, err)
	_, err = client.Put(within(t), key, "x", clientv3.WithLease(lease.ID))
	Must(t, err)
}

func wantPause(t *testing.T, said string, seconds int) {
	t.Helper()
	if !strings.Contains(said, fmt.Sprintf("for the first %d s no new lock", seconds)) || !strings.Contains(said, "serves again") {
		t.Fatalf("no pause of %d s:\n%s", seconds, said)
	}
}

func TestThePauseOfLocksFollowsTheRecoveredTTLs(t *testing.T) {
	t.Parallel()
	lock := func(t *testing.T, s *Server) { Must(t, lockWith(t, s, "job", 500, ReadyLimit)) }
	for name, c := range map[string]struct {
		hold     func(t *testing.T, s *Server)
		flags    []string
		fromFile bool
		seconds  int
	}{
		"a lock":            {hold: lock, seconds: 500},
		"a lock in a file":  {hold: lock, fromFile: true, seconds: 500},
		"a shorter pause":   {hold: lock, flags: []string{"--lock-pause=5s"}, seconds: 5},
		"Patroni":           {hold: func(t *testing.T, s *Server) { putWithTTL(t, s, "/service/db/leader", 300) }, seconds: 300},
		"Kubernetes' event": {hold: func(t *testing.T, s *Server) { putWithTTL(t, s, "/registry/events/default/a.1", 3660) }, seconds: 60},
	} {
		t.Run(name, func(t *testing.T) {
			a, _, _ := backedUp(t)
			own, flags := a.Members[0], append([]string{"--yes"}, c.flags...)
			c.hold(t, own)
			awaitBackup(t, own)
			if c.fromFile {
				file := filepath.Join(t.TempDir(), "snapshot.db")
				_, err := quorate(t, "ctl", "--endpoints", own.ClientURL, "snapshot", "save", file)
				Must(t, err)
				flags = append(flags, "--from="+file)
			}

			id := a.timeline()
			a.wipe(own)
			a.start(own)
			a.recovers("m0: no data", "--dry-run")
			wantPause(t, a.recoverOnce(append(flags, "--fence="+id)...), c.seconds)
		})
	}
}

func TestALockWithALongTTLHoldsBackOnlyQueues(t *testing.T) {
	a, _, _ := backedUp(t)
	own := a.Members[0]
	Must(t, lockWith(t, own, "nightly", 86400, ReadyLimit))
	awaitBackup(t, own)
	wantPause(t, a.recoverOnce("--yes", "--to=2", "--fence="+a.timeline()), 60)

	client := Client(t, own)
	create := func(key string, limit time.Duration) error {
		lease, err := client.Grant(within(t), 300)
		Must(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		_, err = client.Txn(ctx).Then(clientv3.OpPut(key, "x", clientv3.WithLease(lease.ID))).Commit()
		return err
	}
	Must(t, create("/registry/masterleases/10.0.0.1", ReadyLimit))
	Must(t, create("/registry/events/default/a.1", ReadyLimit))
	if err := create("/service/db/leader", time.Second); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("no common pause: %v", err)
	}

	Must(t, create("/service/db/leader", time.Minute+ReadyLimit))
	if err := lockWith(t, own, "nightly", 60, 2*time.Second); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("the lock does not wait for its lost holder: %v", err)
	}
	if said, _ := control(t, own, "health"); !strings.Contains(said, "locks and elections wait for 86") {
		t.Error(said)
	}
	if said, code := control(t, own, "lease", "revoke", "7061757365"); code != 0 {
		t.Fatal(said)
	}
	Must(t, lockWith(t, own, "nightly", 60, ReadyLimit))
}

func TestARecoveryToAnEarlierPointWaitsForTheLocksThatItDrops(t *testing.T) {
	a, _, _ := backedUp(t)
	own := a.Members[0]
	Must(t, lockWith(t, own, "job", 300, ReadyLimit))
	awaitBackup(t, own)
	wantPause(t, a.recoverOnce("--yes", "--to=2", "--fence="+a.timeline()), 300)
}

func TestALockThatLeftNoTraceGetsNoSecondHolder(t *testing.T) {
	a, _, _ := backedUp(t)
	own, file := a.Members[0], filepath.Join(t.TempDir(), "snapshot.db")
	_, err := quorate(t, "ctl", "--endpoints", own.ClientURL, "snapshot", "save", file)
	Must(t, err)
	Must(t, lockWith(t, own, "job", 300, ReadyLimit))

	id := a.timeline()
	a.wipe(own)
	a.start(own)
	a.recovers("m0: no data", "--dry-run")
	wantPause(t, a.recoverOnce("--yes", "--from="+file, "--fence="+id), 60)

	// A client with the usual TTL gets its lock when the common pause is over.
	Must(t, lockWith(t, own, "other", 60, time.Minute+ReadyLimit))
	if err := lockWith(t, own, "job", 300, 2*time.Second); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("the lock does not wait for its lost holder: %v", err)
	}
	if said, _ := control(t, own, "health"); !strings.Contains(said, "waits for the rest of its TTL") {
		t.Error(said)
	}
	if said, code := control(t, own, "lease", "revoke", "7061757365"); code != 0 {
		t.Fatal(said)
	}
	Must(t, lockWith(t, own, "job", 300, ReadyLimit))
}
