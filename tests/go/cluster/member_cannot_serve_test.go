package cluster

// A member that cannot serve while others can is left by its clients.

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

const withdrawn = "this member withdraws from its clients, so that they use the other members"
const distrusted = "this member's data is not to be trusted"
const acceptsAgain = "this member accepts clients again"

// A withdrawalScene starts members. Its function puts the first of them into a state in which only the others can serve.
type withdrawalScene func(t *testing.T) (members []*Server, impair func())

func displacedLeader(t *testing.T) ([]*Server, func()) {
	t.Parallel()
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) { withMetricsPort(t, s) })
	s := c.Leader()
	return append([]*Server{s}, c.Followers()...), func() {
		Must(t, os.RemoveAll(s.DataDir))
		s.AwaitLog(withdrawn)
	}
}

// A store with so many corrupt records is replaced as a whole, and the slow links make that last.
func quarantinedFollower(t *testing.T) ([]*Server, func()) {
	t.Parallel()
	c, links := startBehindLines(t)
	members := append(c.Followers(), c.Leader())
	s, client, noise := members[0], Client(t, members[0]), make([]byte, 500)
	for batch := range 120 {
		var puts []clientv3.Op
		for number := range 100 {
			rand.Read(noise)
			puts = append(puts, clientv3.OpPut(fmt.Sprint("data/", batch, "/", number), "value"+string(noise)))
		}
		_, err := client.Txn(within(t)).Then(puts...).Commit()
		Must(t, err)
	}
	withMetricsPort(t, s)
	c.Change(s, syscall.SIGTERM, Programs(t).Server)
	c.AwaitReady()

	return members, func() {
		links.bytesPerSecond.Store(50_000)
		paths, err := filepath.Glob(filepath.Join(s.DataDir, "member", "store", "*", "*.seg"))
		Must(t, err)
		for _, path := range paths {
			content, err := os.ReadFile(path)
			Must(t, err)
			overwrite(t, path, 0, bytes.ReplaceAll(content, []byte("value"), []byte("other")))
		}
		Eventually(t, ReadyLimit, "the quarantine", func() error {
			if said, _ := control(t, s, "get", "--prefix", "data/", "--consistency=s", "--command-timeout=1s"); !strings.Contains(s.LogText(), distrusted) {
				return Wanted("%.200s", said)
			}
			return nil
		})
	}
}

// withMetricsPort gives a member an address at which it tells why its client port is closed.
func withMetricsPort(t *testing.T, s *Server) {
	s.PagesURL = "http://" + Address(t)
	s.AddFlags("--listen-metrics-urls=" + s.PagesURL)
}

func supersededVoter(t *testing.T) ([]*Server, func()) {
	a := newAutomatic(t, 1, "--initial-cluster-token=recovery")
	withMetricsPort(t, a.Members[0])
	a.found()
	old, replica := a.Members[0], a.addReplicas([]string{"r0"}, "--initial-cluster-token=recovery")[0]
	return []*Server{old, replica}, func() {
		old.Pause()
		a.recovers("The cluster serves again", "--yes", "--name=r0", "--initial-advertise-peer-urls="+replica.PeerURL, "--lost=m0")
		old.Signal(syscall.SIGCONT)
		old.AwaitLog(fenced)
	}
}

func waitingForTakeover(t *testing.T) ([]*Server, func()) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Peer, 3)
	members := append(c.Followers(), c.Leader())
	return members, func() {
		withMetricsPort(t, members[0])
		members[0].Environment = append(members[0].Environment, "KUBERNETES_SERVICE_HOST=")
		c.Change(members[0], syscall.SIGKILL, Programs(t).Server)
		if !members[0].Logs("change the next member") {
			t.Fatal("the member does not wait")
		}
	}
}

func waitingToJoin(t *testing.T) ([]*Server, func()) {
	t.Parallel()
	s := NewServer(t, Programs(t).Server, "new")
	withMetricsPort(t, s)
	return []*Server{s, Single(t, Programs(t).Server)}, func() {
		s.Start(initial(s)+",x="+nowhere, "auto")
		s.AwaitLog("this member has no data, and waits for a place in its cluster")
	}
}

func clientURLs(members []*Server) (urls []string) {
	for _, s := range members {
		urls = append(urls, s.ClientURL)
	}
	return urls
}

// wantSettled waits until a call succeeds, and then allows no failure.
func wantSettled(t *testing.T, what string, call func() error) {
	t.Helper()
	Eventually(t, ReadyLimit, what, call)
	for range 12 {
		if err := call(); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
}

// awaitClosed waits until an address fails the TCP check of a load balancer.
func awaitClosed(t *testing.T, network, address string) {
	t.Helper()
	Eventually(t, ReadyLimit, "a refusal at "+address, func() error {
		connection, err := net.Dial(network, address)
		if err == nil {
			connection.Close()
		}
		if !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, syscall.ENOENT) {
			return Wanted("%v", err)
		}
		return nil
	})
}

func putAsJSON(client *http.Client, url string) error {
	reply, err := client.Post(url+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"YQ=="}`))
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		return Wanted("%s", reply.Status)
	}
	return nil
}

func TestClientsLeaveAMemberThatCannotServe(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	for _, state := range []struct {
		name, reason string
		scene        withdrawalScene
	}{
		{"displaced", "data directory was removed", displacedLeader},
		{"quarantined", "CORRUPT", quarantinedFollower},
		{"superseded", "a recovery has replaced", supersededVoter},
		{"takeover", "Quorate runs on 1 of 3", waitingForTakeover},
		{"join", "has no data, and waits", waitingToJoin},
	} {
		t.Run(state.name, func(t *testing.T) {
			members, impair := state.scene(t)
			s, urls := members[0], clientURLs(members)
			viaGateway, _ := gateway(t, Programs(t).Server, urls...)
			viaProxy := Address(t)
			entrance(t, "started gRPC proxy", Programs(t).Server, "grpc-proxy", "start", "--listen-addr", viaProxy,
				"--advertise-client-url", viaProxy, "--endpoints", strings.Join(urls, ","))

			paths := map[string][]*Server{"direct": members, "gateway": {{ClientURL: viaGateway}}, "proxy": {{ClientURL: viaProxy}}}
			clients, watches := map[string]*clientv3.Client{}, map[string]clientv3.WatchChan{}
			patient, cancel := context.WithTimeout(t.Context(), 3*ReadyLimit)
			defer cancel()
			for path, endpoints := range paths {
				clients[path] = Client(t, endpoints...)
				watches[path] = clients[path].Watch(patient, path, clientv3.WithCreatedNotify())
				<-watches[path]
			}
			impair()
			awaitClosed(t, "tcp", s.Endpoint())

			for path, endpoints := range paths {
				wantSettled(t, path, func() error {
					if _, err := clients[path].Put(within(t), path, "old client"); err != nil {
						return err
					}
					_, err := Client(t, endpoints...).Put(within(t), path, "new client")
					return err
				})
				// A recovery ends all watches with a compaction.
				if reply := <-watches[path]; len(reply.Events) == 0 && reply.CompactRevision == 0 {
					t.Errorf("the watch by %s: %v", path, reply.Err())
				}
			}
			once := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
			wantSettled(t, "JSON through the gateway", func() error { return putAsJSON(once, "http://"+viaGateway) })
			viaEtcd, _ := gateway(t, Programs(t).Peer, urls...)
			wantSettled(t, "JSON through etcd's gateway", func() error { return putAsJSON(once, "http://"+viaEtcd) })

			for _, page := range []string{"/health", "/readyz"} {
				if code, text := Page(t, s.PagesURL+page); code != http.StatusServiceUnavailable || !strings.Contains(text, state.reason) {
					t.Errorf("%s: %d %s", page, code, text)
				}
			}
			if said, code := control(t, s, "health"); code == 0 || !strings.Contains(said, "connection refused") {
				t.Errorf("ctl health: %s", said)
			}
		})
	}
}

// Clients try another member, and resume their streams, only after the code Unavailable. They meet a quarantined member until it
// withdraws, which it never does while it runs alone.
func TestAQuarantinedMemberLetsClientsTryAgain(t *testing.T) {
	needsQuorate(t)
	members, impair := quarantinedFollower(t)
	members[1].Kill()
	members[2].Kill()
	impair()

	// Go's client logs in before it opens a stream, so a refused login would end a watch, too.
	for _, method := range []string{"etcdserverpb.Watch/Watch", "etcdserverpb.Auth/Authenticate", "etcdserverpb.Lease/LeaseKeepAlive",
		"etcdserverpb.KV/Range", "v3electionpb.Election/Observe"} {
		// The member refuses a call before it reads the request, so an empty message will do.
		err := members[0].Conn().Invoke(within(t), "/"+method, &pb.StatusRequest{}, &pb.StatusRequest{})
		if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "its data is corrupt") {
			t.Errorf("%s is refused with %v", method, err)
		}
	}
}

func TestTheGatewayAvoidsAWithdrawnMemberWithTLS(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	authority := NewAuthority(t, "clients")
	own, trust := authority.Issue("member", For("127.0.0.1:1")), authority.Trusting()
	trust.ServerName = "127.0.0.1"
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) { s.Secure(trust, "--cert-file", own.CertFile, "--key-file", own.KeyFile) })
	s := c.Followers()[0]
	Must(t, os.RemoveAll(s.DataDir))
	s.AwaitLog(withdrawn)

	address, _ := gateway(t, Programs(t).Server, clientURLs(c.Members)...)
	wantSettled(t, "puts", func() error { return putAsJSON(s.HTTP(), "https://"+address) })
}

func TestEveryClientPortClosesAndOpensAgain(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	// The path of a socket must be short.
	directory, err := os.MkdirTemp("", "ports")
	Must(t, err)
	t.Cleanup(func() { os.RemoveAll(directory) })
	socket, second, pages := filepath.Join(directory, "client"), Address(t), Address(t)

	c := start(t)
	s := c.Followers()[0]
	s.PagesURL = "http://" + pages
	s.AddFlags("--listen-client-urls="+s.ClientURL+",http://"+second+",unix://"+socket, "--listen-client-http-urls="+s.PagesURL)
	c.Change(s, syscall.SIGTERM, Programs(t).Server)
	s.AwaitReady()
	putThrough := func(endpoint string) {
		t.Helper()
		Eventually(t, ReadyLimit, "a put at "+endpoint, func() error {
			if said, err := quorate(t, "ctl", "--endpoints="+endpoint, "put", "key", "value"); err != nil {
				return Wanted("%s", said)
			}
			return nil
		})
	}

	for range 2 {
		Must(t, os.Rename(s.DataDir, s.DataDir+".aside"))
		for _, address := range []string{s.Endpoint(), second, pages} {
			awaitClosed(t, "tcp", address)
			if thief, err := net.Listen("tcp", address); err == nil {
				thief.Close()
				t.Errorf("another process can take %s", address)
			}
		}
		awaitClosed(t, "unix", socket)
		other, err := net.Listen("unix", socket)
		Must(t, err)

		Must(t, os.Rename(s.DataDir+".aside", s.DataDir))
		putThrough(s.ClientURL)
		putThrough(second)
		s.AwaitReady()

		// The member leaves the socket to the process that has taken it.
		s.AwaitLog("cannot open this client port again; the member keeps trying")
		Must(t, other.Close())
		putThrough("unix://" + socket)
	}
}

func TestWritesOfV2LeaveAWithdrawnOrDeadMember(t *testing.T) {
	needsQuorate(t)
	members, impair := displacedLeader(t)
	keys := 0
	write := func(command string) error {
		keys++
		said, err := quorate(t, "ctl", "--v2", "--timeout=30s", "--total-timeout=30s", "--endpoints="+members[1].ClientURL, command, fmt.Sprint(keys), "v")
		if err != nil {
			return Wanted("%s", said)
		}
		return nil
	}

	impair()
	wantSettled(t, "set", func() error { return write("set") })
	members[0].Kill()
	wantSettled(t, "mk", func() error { return write("mk") })
}

func TestEveryCopyCanBeSavedWhenTheOthersCannotServe(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := start(t)
	followers := c.Followers()
	Must(t, os.RemoveAll(followers[0].DataDir))
	followers[0].AwaitLog(withdrawn)
	Must(t, os.RemoveAll(followers[1].DataDir))
	followers[0].AwaitLog(acceptsAgain)

	for _, s := range c.Members {
		// A member that has missed an entry refuses, and names the better source.
		if said, err := saveWithEtcdctl(t, s); err != nil && !strings.Contains(said, "save the snapshot from the leader") {
			t.Errorf("%s: %v\n%s", s.Name, err, said)
		}
	}
}

func TestTheProxyRenewsLeasesBesideAMemberThatHangs(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := start(t)
	followers := c.Followers()
	proxy := followers[0].StartProxy("--endpoints", followers[1].ClientURL, "--dial-keepalive-time=1h")
	lease, err := Client(t, proxy).Grant(within(t), 600)
	Must(t, err)
	patient, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	defer cancel()
	stream, err := pb.NewLeaseClient(proxy.Conn()).LeaseKeepAlive(patient)
	Must(t, err)
	renew := func() {
		Must(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}))
		if reply, err := stream.Recv(); err != nil || reply.TTL != 600 {
			t.Fatal(reply, err)
		}
	}

	renew()
	for _, s := range followers {
		s.Pause()
		renew()
		s.Signal(syscall.SIGCONT)
	}
}
