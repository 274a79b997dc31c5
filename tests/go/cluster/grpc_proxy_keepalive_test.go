package cluster

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"

	. "quorate/tests/harness"
)

func TestAnIdleProxyPingsItsMemberOnlyWithPermitWithoutStream(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	// A proxy raises a shorter interval to this one.
	const interval = 10 * time.Second
	s := Single(t, Programs(t).Server)
	idleProxy := func(flags ...string) *atomic.Bool {
		var hasPinged atomic.Bool
		var answered atomic.Pointer[time.Time]
		relay := frameRelay(t, s, func(_ net.Conn, head http2.FrameHeader) bool {
			// The pings that measure a connection come right after its data.
			isLate := answered.Load() != nil && time.Since(*answered.Load()) > interval/2
			if isLate && head.Type == http2.FramePing && !head.Flags.Has(http2.FlagPingAck) {
				hasPinged.Store(true)
			}
			return true
		})
		proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{{ClientURL: relay}}, append(flags, "--dial-keepalive-time="+interval.String())...)
		_, err := pb.NewKVClient(proxy.Conn()).Put(within(t), &pb.PutRequest{Key: []byte("k")})
		Must(t, err)
		answered.Store(new(time.Now()))
		return &hasPinged
	}

	// The proxy without the flag has been idle for longer.
	without, with := idleProxy(), idleProxy("--permit-without-stream")
	Eventually(t, ReadyLimit, "a ping", func() error {
		if !with.Load() {
			return Wanted("a ping from the proxy with the flag")
		}
		return nil
	})
	if without.Load() {
		t.Error("the proxy without the flag pings an idle connection")
	}
}
