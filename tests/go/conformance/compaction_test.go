package conformance

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// Under a load of writes, old revisions go by themselves, again and again, and none that is younger than what
// --auto-compaction-retention wants kept.
func TestCompactionByAge(t *testing.T) {
	t.Parallel()
	const kept = time.Second
	pair := NewPair(t, "--auto-compaction-mode=periodic", "--auto-compaction-retention="+kept.String())
	pair.Both(t, func(t *testing.T, s *Side) {
		// When the write of each revision began.
		begun := map[int64]time.Time{}
		compacted := int64(0)
		for compactions := 0; compactions < 2; {
			ctx, cancel := s.Context()
			began := time.Now()
			written, err := s.KV.Put(ctx, put("a", "v"))
			Must(t, err)
			begun[written.Header.Revision] = began
			hash, err := s.Maintenance.HashKV(ctx, &pb.HashKVRequest{})
			Must(t, err)
			cancel()
			if hash.CompactRevision <= max(compacted, 1) {
				continue
			}
			compacted = hash.CompactRevision
			if age := time.Since(begun[compacted]); age < kept {
				t.Errorf("revision %d went after %s", compacted-1, age)
			}
			compactions++
		}
		// The next compaction may come in between.
		for before := int64(0); before != compacted; {
			before = compacted
			ctx, cancel := s.Context()
			_, gone := s.KV.Range(ctx, &pb.RangeRequest{Key: bytesOf("a"), Revision: compacted - 1})
			_, left := s.KV.Range(ctx, &pb.RangeRequest{Key: bytesOf("a"), Revision: compacted})
			hash, err := s.Maintenance.HashKV(ctx, &pb.HashKVRequest{})
			Must(t, err)
			cancel()
			if compacted = hash.CompactRevision; compacted == before {
				s.Note("the last one gone", RenderError(gone))
				s.Note("the first one left", RenderError(left))
			}
		}
	})
}

// A pair of its own: after a compaction at revision 0, HashKV of the present answers the hash of then.
func TestCompactionOfNothing(t *testing.T) {
	t.Parallel()
	NewPair(t).Both(t, func(_ *testing.T, s *Side) {
		Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: 2})
		Do(s, s.Maintenance.HashKV, &pb.HashKVRequest{})
		Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: 0})
		Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: 1})
		Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: 1})
	})
}

func TestCompaction(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Each(t, []Script{
		{"history and compaction", func(_ *testing.T, s *Side) {
			seed(s)
			for _, revision := range []int64{-1, 5, 5, 4, 0, 6, 100, 1 << 62} {
				for _, physical := range []bool{true, false} {
					Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: revision, Physical: physical})
				}
			}
		}},
		{"reads around the compacted revision", func(_ *testing.T, s *Side) {
			for revision := int64(0); revision <= 9; revision++ {
				r := all()
				r.Revision = revision
				Do(s, s.KV.Range, r)
				r.Serializable, r.CountOnly = true, true
				Do(s, s.KV.Range, r)
				Do(s, s.Maintenance.HashKV, &pb.HashKVRequest{Revision: revision})
			}
		}},
		{"compaction at the head, over tombstones", func(_ *testing.T, s *Side) {
			Do(s, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("a"), RangeEnd: bytesOf("d")})
			reply, _ := Do(s, s.KV.Range, all())
			Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: reply.GetHeader().GetRevision(), Physical: true})
			Do(s, s.KV.Range, all())
			Do(s, s.Maintenance.HashKV, &pb.HashKVRequest{})
			Do(s, s.KV.Put, put("a", "back"))
			Do(s, s.KV.Range, all())
			Do(s, s.Maintenance.HashKV, &pb.HashKVRequest{})
		}},
	})
}

// Scripts defragment as soon as a physical compaction returns, so it has no time limit but the caller's.
func TestAPhysicalCompactionOutlastsTheTimeoutOfCalls(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s := NewSide(Single(t, binary, "--max-txn-ops=1000"))
		client := Client(t, s.Server)
		const rounds = 100
		for round := range rounds {
			var puts []clientv3.Op
			for key := range 1000 {
				puts = append(puts, clientv3.OpPut(fmt.Sprint(round/2, "/", key), "v"))
			}
			Must(t, only(client.Txn(t.Context()).Then(puts...).Commit()))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*ReadyLimit)
		defer cancel()
		done := make(chan error, 1)
		go func() { done <- only(s.KV.Compact(ctx, &pb.CompactionRequest{Revision: rounds, Physical: true})) }()
		for only(s.KV.Range(ctx, &pb.RangeRequest{Key: bytesOf("a"), Revision: 2})) == nil {
		}
		// After this write, the compaction's own command has its result.
		Must(t, only(s.KV.Put(ctx, put("a", "b"))))
		s.Server.Pause()
		paused, resume := context.WithTimeout(ctx, 8*time.Second)
		defer resume()
		if only(s.KV.Range(paused, get("a"))) == nil {
			t.Error("a paused member answers")
		}
		s.Server.Signal(syscall.SIGCONT)
		Must(t, <-done)
		s.Server.AwaitLog("finished scheduled compaction")
	})
}
