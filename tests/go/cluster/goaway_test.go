package cluster

// A load balancer that reloads refuses the next call with GOAWAY, and accepts it on a new connection.

import (
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"

	. "quorate/tests/harness"
)

// reloadingRelay passes HTTP/2 on to a member. If `reloads` is set, it clears it, and refuses the next call unprocessed.
func reloadingRelay(t *testing.T, member *Server, reloads *atomic.Bool) string {
	return frameRelay(t, member, func(client net.Conn, head http2.FrameHeader) bool {
		if head.Type != http2.FrameHeaders || !reloads.CompareAndSwap(true, false) {
			return true
		}
		_ = http2.NewFramer(client, nil).WriteGoAway(max(head.StreamID, 2)-2, http2.ErrCodeNo, nil)
		return false
	})
}

func TestAnUnprocessedWriteIsSentAgainByCtlAndByTheProxy(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	var reloads atomic.Bool
	relay := reloadingRelay(t, s, &reloads)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{{ClientURL: relay}})

	for key, endpoint := range map[string]string{"direct": relay, "proxied": proxy.ClientURL} {
		// The first put also connects the proxy.
		for _, isRefused := range []bool{false, true} {
			reloads.Store(isRefused)
			if said, err := quorate(t, "ctl", "--endpoints", endpoint, "put", key, "x"); err != nil || reloads.Load() {
				t.Fatalf("%s: %v: %s", key, err, said)
			}
		}
		if said, _ := control(t, s, "get", key, "-w", "fields"); !strings.Contains(said, `"Version" : 2`) {
			t.Errorf("%s was not written twice: %s", key, said)
		}
	}
}
