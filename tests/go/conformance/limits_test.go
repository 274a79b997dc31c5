package conformance

import (
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sys/unix"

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

// --max-learners is how many learners there may be, and not one more.
func TestTheBoundOnLearnersIsWhatIsAsked(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--max-learners=2")
	pair.Both(t, func(t *testing.T, s *Side) {
		var last uint64
		add := func(number int) {
			ctx, cancel := s.Context()
			defer cancel()
			request := &pb.MemberAddRequest{PeerURLs: []string{fmt.Sprint("http://127.0.0.1:", number)}, IsLearner: true}
			reply, err := s.Cluster.MemberAdd(ctx, request)
			s.Note(fmt.Sprint("learner ", number), RenderError(err))
			if err == nil {
				last = reply.Member.ID
			}
		}
		add(1)
		add(2)
		add(3)
		ctx, cancel := s.Context()
		defer cancel()
		_, err := s.Cluster.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: last})
		s.Note("one goes", RenderError(err))
		add(4)
		add(5)
	})
}

// Others may listen on a server's ports when --socket-reuse-port says so, and else not.
func TestPortsAreSharedWhenAsked(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--socket-reuse-port", "--socket-reuse-port=false"} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			metrics := map[*Server]string{}
			pair := NewPairOf(t, func(s *Server) {
				metrics[s] = "http://" + Address(t)
				s.AddFlags(flag, "--listen-metrics-urls="+metrics[s])
			})
			pair.Both(t, func(t *testing.T, s *Side) {
				sharing := net.ListenConfig{Control: func(_, _ string, socket syscall.RawConn) (err error) {
					socket.Control(func(file uintptr) { err = unix.SetsockoptInt(int(file), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
					return err
				}}
				for number, url := range []string{s.Server.ClientURL, s.Server.PeerURL, metrics[s.Server]} {
					listener, err := sharing.Listen(t.Context(), "tcp", strings.TrimPrefix(url, "http://"))
					if err == nil {
						listener.Close()
					}
					s.Note(fmt.Sprint([]string{"clients", "members", "metrics"}[number], " shared"), fmt.Sprint(err == nil))
				}
			})
		})
	}
}

// With --initial-election-tick-advance=false, nobody asks for votes before an election timeout has passed since the start; by
// default, nobody waits for it.
func TestTheFirstElectionWaitsWhenAsked(t *testing.T) {
	t.Parallel()
	const timeout = 1500 * time.Millisecond
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		t.Run(filepath.Base(binary), func(t *testing.T) {
			t.Parallel()
			began := time.Now()
			StartCluster(t, binary, 3, "--initial-election-tick-advance=false", "--heartbeat-interval=100",
				fmt.Sprint("--election-timeout=", timeout.Milliseconds()))
			if took := time.Since(began); took < timeout {
				t.Errorf("ready after %s", took)
			}
		})
	}
	t.Run("by default", func(t *testing.T) {
		t.Parallel()
		if !OursIsQuorate(t) {
			t.Skip("etcd leaves it to chance: it waits for up to a second timeout")
		}
		began := time.Now()
		StartCluster(t, programs.Server, 3, "--heartbeat-interval=500", "--election-timeout=50000")
		if took := time.Since(began); took >= 50*time.Second {
			t.Errorf("ready after %s, which is an election timeout", took)
		}
	})
}
