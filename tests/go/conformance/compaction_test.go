package conformance

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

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
