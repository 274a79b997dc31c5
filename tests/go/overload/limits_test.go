package overload

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

// The bounds of docs/limits.md that etcd does not have: who goes beyond is refused at once, and all others are served.

// Dozens of backups that nobody reads on share a bound of memory: the one beyond it is refused, and let in when another ends.
func TestBackupsAreBounded(t *testing.T) {
	s := OursAlone(t)
	for number := range 8 {
		ctx, cancel := s.Context()
		Must(t, only(s.KV.Put(ctx, &pb.PutRequest{Key: bytesOf(fmt.Sprint("k", number)), Value: make([]byte, 1_000_000)})))
		cancel()
	}
	// A window that grows by itself could take a whole backup that nobody reads.
	conn, err := grpc.NewClient(s.Server.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithInitialWindowSize(1<<16))
	Must(t, err)
	defer conn.Close()
	first := func() (context.CancelFunc, error) {
		ctx, cancel := s.Context()
		stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
		if err == nil {
			_, err = stream.Recv()
		}
		return cancel, err
	}
	var under []context.CancelFunc
	for {
		cancel, err := first()
		defer cancel()
		if err != nil {
			// One that waited would end at its deadline.
			if status.Code(err) != codes.ResourceExhausted || len(under) < 50 || len(under) > 64 {
				t.Errorf("the backup beside %d others: %v", len(under), err)
			}
			break
		}
		under = append(under, cancel)
	}
	under[0]()
	Eventually(t, ReadyLimit, "room for a backup", func() error {
		cancel, err := first()
		cancel()
		return err
	})
	ctx, cancel := s.Context()
	defer cancel()
	Must(t, only(s.KV.Put(ctx, put("a", "beside them"))))
}

// Metadata that is too large is refused, and the connection goes on.
func TestHeadsAreBounded(t *testing.T) {
	s := OursAlone(t)
	ctx, cancel := s.Context()
	defer cancel()
	err := only(s.KV.Range(metadata.AppendToOutgoingContext(ctx, "long", strings.Repeat("x", 70<<10)), get("a")))
	if err == nil || ctx.Err() != nil {
		t.Errorf("metadata of 70 KiB: %v", err)
	}
	Must(t, only(s.KV.Range(ctx, get("a"))))
}

// The watcher beyond the bound is refused by a canceled answer; those before it go on.
func TestWatchersOfAStreamAreBounded(t *testing.T) {
	s := OursAlone(t)
	const bound = 200_000
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	stream, err := s.Watch.Watch(ctx)
	Must(t, err)
	// Not too many ahead: see the bound on small messages that wait to be read.
	ahead := make(chan struct{}, 10_000)
	go func() {
		for range bound + 1 {
			ahead <- struct{}{}
			if stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watchKey("k")}}) != nil {
				return
			}
		}
	}()
	for number := range bound + 1 {
		reply, err := stream.Recv()
		Must(t, err)
		<-ahead
		if !reply.Created || reply.Canceled != (number == bound) {
			t.Fatalf("watcher %d: %v", number, reply)
		}
	}
	Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}))
	reply, err := stream.Recv()
	Must(t, err)
	if reply.WatchId != -1 || reply.Canceled {
		t.Errorf("progress afterwards: %v", reply)
	}
}

// health asks one page on a connection that stays open, and gives the beginning of the answer.
func health(t *testing.T, connection net.Conn, limit time.Duration) (string, error) {
	t.Helper()
	fmt.Fprint(connection, "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
	Must(t, connection.SetReadDeadline(time.Now().Add(limit)))
	answer := make([]byte, 1_000)
	count, err := connection.Read(answer)
	return string(answer[:count]), err
}

// crowd fills an address up to its bound: all who are in are served, one more waits until somebody has gone, and the other
// address is served meanwhile.
func crowd(t *testing.T, address string, bound int, other string) {
	http.DefaultClient.CloseIdleConnections()
	dial := func(address string) net.Conn {
		connection, err := net.Dial("tcp", address)
		Must(t, err)
		t.Cleanup(func() { connection.Close() })
		return connection
	}
	served := func(who string, connection net.Conn) {
		t.Helper()
		if answer, err := health(t, connection, ReadyLimit); !strings.HasPrefix(answer, "HTTP/1.1 200 ") {
			t.Errorf("%s: %q, %v", who, answer, err)
		}
	}
	inside := make([]net.Conn, bound)
	for number := range inside {
		inside[number] = dial(address)
		served(fmt.Sprint("connection ", number), inside[number])
	}
	further := dial(address)
	if answer, err := health(t, further, time.Second); err == nil || err == io.EOF {
		t.Errorf("one more is answered: %q, %v", answer, err)
	}
	served("the first, meanwhile", inside[0])
	served("the other address", dial(other))
	inside[1].Close()
	Must(t, further.SetReadDeadline(time.Now().Add(ReadyLimit)))
	answer := make([]byte, 1_000)
	if count, err := further.Read(answer); !strings.HasPrefix(string(answer[:count]), "HTTP/1.1 200 ") {
		t.Errorf("after one has gone: %q, %v", answer[:count], err)
	}
}

// A crowd at the address for metrics waits there, and keeps nobody from the clients' address.
func TestConnectionsForMetricsAreBounded(t *testing.T) {
	address := Address(t)
	s := OursAlone(t, "--listen-metrics-urls=http://"+address)
	crowd(t, address, 256, s.Server.Endpoint())
}

// The same the other way round, with as many clients as the operator allows.
func TestConnectionsOfClientsAreBounded(t *testing.T) {
	address := Address(t)
	s := OursAlone(t, "--listen-metrics-urls=http://"+address, "--quorate-max-connections=100")
	crowd(t, s.Server.Endpoint(), 100, address)
}

// outcomes reads the statuses of calls that were made with asking, until so many came.
func outcomes(t *testing.T, connection net.Conn, count int, limit time.Duration) map[string]int {
	t.Helper()
	Must(t, connection.SetReadDeadline(time.Now().Add(limit)))
	framer := http2.NewFramer(nil, bufio.NewReader(connection))
	framer.ReadMetaHeaders = hpack.NewDecoder(4_096, nil)
	found := map[string]int{}
	for count > 0 {
		frame, err := framer.ReadFrame()
		if err != nil {
			t.Errorf("%v, with %d answers to come", err, count)
			return found
		}
		if head, isHead := frame.(*http2.MetaHeadersFrame); isHead {
			for _, field := range head.Fields {
				if field.Name == "grpc-status" {
					found[field.Value]++
					count--
				}
			}
		}
	}
	return found
}

// Without a quorum, linearizable reads wait. A connection may have as many of them as it may have calls; further ones are
// refused at once. Reads that arrive together share a ticket, but on a fast machine each read has its own, so the bound on
// tickets must not be lower. Reads of other clients wait, too, serializable reads are served, and the waiting reads are
// answered when the quorum is back.
func TestReadsThatWaitAreBounded(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd has other bounds")
	}
	// Of 262,144 calls a sixteenth is reserved, and a connection leaves as many to the others as it has.
	const share, beyond = 262_144 / 32 * 15, 2_000
	// So long do reads wait: a busy machine needs a while to send as many.
	cluster := StartCluster(t, Programs(t).Server, 3, "--heartbeat-interval=4000", "--election-timeout=40000")
	leader, followers := cluster.Leader(), cluster.Followers()
	s := NewSide(leader)
	ctx, cancel := s.Context()
	defer cancel()
	Must(t, only(s.KV.Put(ctx, put("k", "v"))))
	for _, follower := range followers {
		follower.Pause()
	}
	waiting := asking(t, leader, share+beyond, "/etcdserverpb.KV/Range", message("\x0a\x01k"))
	defer waiting.Close()
	const begun = `grpc_server_started_total{grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}`
	Eventually(t, 2*ReadyLimit, "reads that wait", func() error {
		if count, _ := strconv.Atoi(samples(t, s)[begun]); count < share {
			return Wanted("%d, there are %d", share, count)
		}
		return nil
	})
	other := make(chan error, 1)
	go func() { other <- only(s.KV.Range(timeout(t, 4*ReadyLimit), get("k"))) }()
	serializable := get("k")
	serializable.Serializable = true
	Must(t, only(s.KV.Range(timeout(t, ReadyLimit), serializable)))
	peak := leader.MemoryPeak()
	t.Logf("memory at most %d MiB", peak>>20)
	if peak > memoryMax {
		t.Errorf("memory grew to %d MiB", peak>>20)
	}
	for _, follower := range followers {
		follower.Signal(syscall.SIGCONT)
	}
	found := outcomes(t, waiting, share+beyond, 2*ReadyLimit)
	if found["0"] < share*9/10 || found["8"] < beyond/2 {
		t.Errorf("when the quorum is back: %v", found)
	}
	if err := <-other; err != nil {
		t.Errorf("another client's read: %v", err)
	}
}

// What a member that takes nothing is sent waits at the leader within bounds of size and time; then messages go, which the
// metric counts. The others are served, and the member has everything soon after it is back.
func TestMessagesForAPeerAreBounded(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd has other bounds")
	}
	cluster := StartCluster(t, Programs(t).Server, 3)
	leader, silent := cluster.Leader(), cluster.Followers()[0]
	status, err := silent.Status()
	Must(t, err)
	s := NewSide(leader)
	dropped := func() int {
		_, page := ask(t, s, "GET", "/metrics", "", "")
		_, line, _ := strings.Cut(page, fmt.Sprintf("\netcd_network_peer_sent_failures_total{To=\"%x\"} ", status.Header.MemberId))
		count := 0
		fmt.Sscan(line, &count)
		return count
	}
	before := dropped()
	silent.Pause()
	began, written := time.Now(), 0
	Eventually(t, 2*ReadyLimit, "messages that were dropped", func() error {
		for range 20 {
			large := &pb.PutRequest{Key: bytesOf(fmt.Sprint(written)), Value: make([]byte, 1_000_000)}
			Must(t, only(s.KV.Put(timeout(t, ReadyLimit), large)))
			written++
		}
		Must(t, only(s.KV.Range(timeout(t, ReadyLimit), get("0"))))
		if dropped() == before || written < 100 {
			return Wanted("none after %d puts", written)
		}
		return nil
	})
	peak := leader.MemoryPeak()
	t.Logf("%d dropped; %d MB took %s; memory at most %d MiB", dropped()-before, written, time.Since(began), peak>>20)
	if peak > 512<<20 {
		t.Errorf("memory grew to %d MiB", peak>>20)
	}
	silent.Signal(syscall.SIGCONT)
	cluster.Equal()
}

func TestTheLogCountsTheOperationsOfARefusedTransaction(t *testing.T) {
	s := OursAlone(t).Server
	gets := slices.Repeat([]clientv3.Op{clientv3.OpGet("a")}, 100)
	_, err := Client(t, s).Txn(t.Context()).Then(gets...).Else(clientv3.OpTxn(nil, gets[:30], nil)).Commit()
	if err != rpctypes.ErrTooManyOps || !s.Logs(`"operations":130,"limit":128`) || !s.Logs("raise --max-txn-ops") {
		t.Errorf("the error is %v, or the log lacks the count or the flag", err)
	}
}
