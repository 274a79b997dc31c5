package faults

import (
	"context"
	"testing"

	. "quorate/tests/harness"
)

// A member stands behind address translation: packets to the address by which the others know it vanish. It takes part all the
// same, also after a restart, and keeps the quorum when another member is gone.
func TestAMemberBehindAddressTranslation(t *testing.T) {
	t.Parallel()
	f := emptyField(t, 1, nemesis{})
	f.Cluster = StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		f.house(s)
		if s.Name == "m2" {
			s.AddFlags("--listen-peer-urls", s.PeerURL)
			s.PeerURL = "http://10.0.0.99:2380"
		}
	})
	hidden := f.Members[2]
	client := connect(t, f.net.host(firstClient), f.Members[0])
	put := func(when string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		if _, err := client.Put(ctx, "k", when); err != nil {
			t.Errorf("%s: %v", when, err)
		}
	}
	put("at first")
	hidden.CloseConn()
	hidden.Kill()
	f.Start(hidden)
	hidden.AwaitReady()
	f.Members[1].CloseConn()
	f.Members[1].Kill()
	put("with two members left")
	f.Start(f.Members[1])
	f.AwaitReady()
	f.Equal()
}
