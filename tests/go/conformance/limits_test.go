package conformance

import (
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// --max-request-bytes bounds what goes into the log, on both sides of its default, and a message that is far above it is
// not read at all.
func TestTheBoundOnRequestsIsWhatIsAsked(t *testing.T) {
	t.Parallel()
	for _, bound := range []int{1000, 3_000_000} {
		t.Run(fmt.Sprint(bound), func(t *testing.T) {
			t.Parallel()
			pair := NewPair(t, fmt.Sprint("--max-request-bytes=", bound))
			pair.Both(t, func(t *testing.T, s *Side) {
				for _, size := range []int{bound - 200, bound + 200, bound + 500_000, bound + 600_000} {
					value := strings.Repeat("v", size)
					ctx, cancel := s.Context()
					_, err := s.KV.Put(ctx, put("a", value))
					s.Note(fmt.Sprint("a put of ", size), RenderError(err))
					_, err = s.KV.Txn(ctx, succeed(opPut("a", value[:size/2]), opPut("b", value[size/2:])))
					s.Note(fmt.Sprint("a transaction of ", size), RenderError(err))
					cancel()
				}
				Do(s, s.KV.Range, &pb.RangeRequest{Key: bytesOf("a"), RangeEnd: bytesOf("c"), KeysOnly: true})
			})
		})
	}
}
