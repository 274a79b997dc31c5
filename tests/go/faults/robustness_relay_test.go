package faults

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"time"

	. "quorate/tests/harness"
)

// A relay is a port on loopback that leads to a member, for clients that cannot be told how to dial. Its connections come from the
// given hosts in turn, so they meet the faults of the network.
type relay struct {
	url    string
	member atomic.Pointer[Server]
}

func (f *field) relay(member *Server, hosts ...*host) *relay {
	listener, err := net.Listen("tcp", Address(f.t))
	Must(f.t, err)
	f.t.Cleanup(func() { listener.Close() })
	r := &relay{url: "http://" + listener.Addr().String()}
	r.member.Store(member)

	go func() {
		for turn := 0; ; turn++ {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go r.carry(f.t.Context(), conn, hosts[turn%len(hosts)])
		}
	}()
	return r
}

// carry holds the connection until the member accepts one. A refusal would make the client pause for seconds, and miss the member's start.
func (r *relay) carry(ctx context.Context, client net.Conn, from *host) {
	defer client.Close()
	for pause := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-pause {
		attempt, cancel := context.WithTimeout(ctx, callLimit)
		member, err := from.dial(attempt, r.member.Load().Endpoint())
		cancel()
		if err != nil {
			continue
		}

		go func() {
			io.Copy(member, client)
			member.Close()
		}()
		io.Copy(client, member)
		return
	}
}
