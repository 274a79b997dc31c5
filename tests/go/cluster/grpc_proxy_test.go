package cluster

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	. "quorate/tests/harness"
)

// cheap passwords leave the processor to others.
var cheap = []string{"--bcrypt-cost", "4"}

// grpcProxy starts one before the members, and gives it as clients see it.
func grpcProxy(t *testing.T, binary string, members []*Server, flags ...string) (*Server, *Log) {
	t.Helper()
	proxy := NewServer(t, binary, "proxy")
	var endpoints []string
	for _, s := range members {
		endpoints = append(endpoints, s.ClientURL)
	}
	line := []string{binary, "grpc-proxy", "start", "--listen-addr", proxy.Endpoint(), "--advertise-client-url", proxy.Endpoint(),
		"--endpoints", strings.Join(endpoints, ",")}
	return proxy, entrance(t, "started gRPC proxy", append(line, flags...)...)
}

// Every service is there through both proxies, before both servers. An upgrade may begin with the proxy or with the members.
func TestGRPCProxyServesEverything(t *testing.T) {
	t.Parallel()
	etcd := func(t *testing.T) string { return Programs(t).Peer }
	quorate := func(t *testing.T) string { return Programs(t).Server }
	lastRelease := func(t *testing.T) string { return LastRelease(t) }
	for _, of := range []struct {
		name          string
		proxy, member func(*testing.T) string
	}{
		{"etcd before etcd", etcd, etcd},
		{"Quorate before etcd", quorate, etcd},
		{"Quorate before Quorate", quorate, quorate},
		{"Quorate before the last release", quorate, lastRelease},
		{"the last release before Quorate", lastRelease, quorate},
	} {
		t.Run(of.name, func(t *testing.T) {
			t.Parallel()
			proxyProgram := of.proxy(t)
			member := Single(t, of.member(t), cheap...)
			proxy, _ := grpcProxy(t, proxyProgram, []*Server{member})
			client := Client(t, proxy)
			must := func(what string, err error) {
				t.Helper()
				if err != nil {
					t.Fatalf("%s: %v", what, err)
				}
			}
			watch := client.Watch(t.Context(), "k", clientv3.WithPrefix())
			created, err := client.Put(within(t), "k/1", "1")
			must("put", err)
			event := <-watch
			if len(event.Events) != 1 || event.Events[0].Kv.ModRevision != created.Header.Revision {
				t.Errorf("the watch gave %v", event)
			}
			lease, err := client.Grant(within(t), 100)
			must("grant", err)
			txn, err := client.Txn(within(t)).If(clientv3.Compare(clientv3.Value("k/1"), "=", "1")).
				Then(clientv3.OpPut("k/2", "2", clientv3.WithLease(lease.ID)), clientv3.OpGet("k/", clientv3.WithPrefix())).Commit()
			must("txn", err)
			if got := txn.Responses[1].GetResponseRange().Kvs; !txn.Succeeded || len(got) != 2 {
				t.Errorf("the transaction gave %v", txn)
			}
			alive, err := client.KeepAlive(t.Context(), lease.ID)
			must("keep alive", err)
			if kept := <-alive; kept == nil || kept.TTL != 100 {
				t.Errorf("keep alive gave %v", kept)
			}
			rest, err := client.TimeToLive(within(t), lease.ID, clientv3.WithAttachedKeys())
			must("time to live", err)
			leases, err := client.Leases(within(t))
			must("leases", err)
			if len(rest.Keys) != 1 || len(leases.Leases) != 1 {
				t.Errorf("the lease has %v, of %v", rest, leases)
			}
			_, err = client.Revoke(within(t), lease.ID)
			must("revoke", err)
			options := []clientv3.OpOption{clientv3.WithPrefix()}
			if proxyProgram != etcd(t) {
				// etcd's proxy goes on showing what the lease held.
				options = append(options, clientv3.WithSerializable())
			}
			got, err := client.Get(within(t), "k/", options...)
			must("get", err)
			if len(got.Kvs) != 1 {
				t.Errorf("after the revocation there is %v", got.Kvs)
			}
			lock, err := v3lockpb.NewLockClient(proxy.Conn()).Lock(within(t), &v3lockpb.LockRequest{Name: []byte("lock")})
			must("lock", err)
			_, err = v3lockpb.NewLockClient(proxy.Conn()).Unlock(within(t), &v3lockpb.UnlockRequest{Key: lock.Key})
			must("unlock", err)
			session, err := concurrency.NewSession(client)
			must("session", err)
			election := v3electionpb.NewElectionClient(proxy.Conn())
			won, err := election.Campaign(within(t), &v3electionpb.CampaignRequest{Name: []byte("e"), Lease: int64(session.Lease()), Value: []byte("v")})
			must("campaign", err)
			leader, err := election.Leader(within(t), &v3electionpb.LeaderRequest{Name: []byte("e")})
			must("leader", err)
			if string(leader.Kv.Value) != "v" {
				t.Errorf("the leader is %v", leader.Kv)
			}
			observing, err := election.Observe(within(t), &v3electionpb.LeaderRequest{Name: []byte("e")})
			must("observe", err)
			if seen, err := observing.Recv(); err != nil || string(seen.Kv.Value) != "v" {
				t.Errorf("observed %v, %v", seen, err)
			}
			_, err = election.Resign(within(t), &v3electionpb.ResignRequest{Leader: won.Leader})
			must("resign", err)
			status, err := client.Status(within(t), proxy.ClientURL)
			must("status", err)
			if status.Version != version.Version {
				t.Errorf("the status is %v", status)
			}
			_, err = client.AlarmList(within(t))
			must("alarms", err)
			_, err = client.UserAdd(within(t), "u", "p")
			must("user", err)
			_, err = client.Compact(within(t), created.Header.Revision)
			must("compact", err)
			// Of the members, clients see the proxy alone, so that they stay there.
			list, err := client.MemberList(within(t))
			must("member list", err)
			if len(list.Members) != 1 || !slices.Equal(list.Members[0].ClientURLs, []string{proxy.Endpoint()}) {
				t.Errorf("the members are %v", list.Members)
			}
			snapshot, err := client.Snapshot(within(t))
			must("snapshot", err)
			if bytes, err := io.Copy(io.Discard, snapshot); err != nil || bytes < 1000 {
				t.Errorf("the snapshot has %d bytes: %v", bytes, err)
			}
			for _, path := range []string{"/health", "/proxy/health"} {
				if code, text := Page(t, proxy.ClientURL+path); code != 200 || !strings.Contains(text, `"health":"true"`) {
					t.Errorf("%s: %d %s", path, code, text)
				}
			}
			for path, said := range map[string]string{"/metrics": "etcd_server_has_leader 1", "/proxy/metrics": "etcd_grpc_proxy_cache_keys_total"} {
				if code, text := Page(t, proxy.ClientURL+path); code != 200 || !strings.Contains(text, said) {
					t.Errorf("%s: %d without %s", path, code, said)
				}
			}
			if proxyProgram == etcd(t) {
				return
			}
			streaming, err := pb.NewKVClient(proxy.Conn()).RangeStream(within(t), &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")})
			must("range stream", err)
			if part, err := streaming.Recv(); err != nil || len(part.RangeResponse.Kvs) != 1 {
				t.Errorf("the stream gave %v, %v", part, err)
			}
			// How far a watch is, asked for: here nothing happened since.
			later, err := client.Put(within(t), "elsewhere", "v")
			must("put", err)
			Eventually(t, ReadyLimit, "progress", func() error {
				must("progress", client.RequestProgress(t.Context()))
				select {
				case told := <-watch:
					if told.IsProgressNotify() && told.Header.Revision >= later.Header.Revision {
						return nil
					}
					return Wanted("%v", told)
				case <-time.After(100 * time.Millisecond):
					return Wanted("an answer")
				}
			})
		})
	}
}

// Through the proxy a watch sees every write once and in order, and writers go on, while all members die and come back one
// after the other; before etcd, too.
func TestGRPCProxyOutlivesMembers(t *testing.T) {
	t.Parallel()
	for name, binary := range map[string]string{"etcd": Programs(t).Peer, "Quorate": Programs(t).Server} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := StartCluster(t, binary, 3)
			proxy, _ := grpcProxy(t, Programs(t).Server, c.Members)
			client := Client(t, proxy)
			lease, err := client.Grant(within(t), 20)
			if err != nil {
				t.Fatal(err)
			}
			alive, err := client.KeepAlive(t.Context(), lease.ID)
			if err != nil {
				t.Fatal(err)
			}
			feeds := []*feed{startFeed(t, client, "load/"), startFeed(t, Client(t, proxy), "load/")}
			writing := startLoad(t, client, 2)
			writing.goesOn(t, "the start", 50)
			for _, s := range c.Members {
				s.Kill()
				s.CloseConn()
				writing.goesOn(t, "a death", 50)
				c.Start(s)
				s.AwaitReady()
			}
			writing.goesOn(t, "the last start", 50)
			writing.end()
			for _, f := range feeds {
				f.holds(t, writing.writes)
			}
			holdsAll(t, c.Members[0], writing.writes)
			for range len(alive) {
				<-alive
			}
			select {
			case renewed := <-alive:
				if renewed == nil || renewed.TTL <= 0 {
					t.Errorf("the lease was lost: %v", renewed)
				}
			case <-time.After(ReadyLimit):
				t.Error("the lease is not renewed")
			}
		})
	}
}

// A paused member still accepts connections. The proxy counts an endpoint only once that has answered something, so that no
// call waits for the paused member.
func TestProxyPassesOverAPausedMember(t *testing.T) {
	t.Parallel()
	c := start(t)
	paused, leader, other := c.Followers()[0], c.Leader(), c.Followers()[1]
	paused.Pause()
	// The paused member has the first turn, when the proxy has no connection yet.
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{paused, leader, other})
	client := Client(t, proxy)

	// A put that is sent to the paused member never succeeds. One that waits for a connection to it succeeds after the dial timeout,
	// which only an idle machine can tell from a slow write.
	const dialTimeout = 5 * time.Second
	for i := range 2 * len(c.Members) {
		began := time.Now()
		_, err := client.Put(within(t), fmt.Sprint("paused/", i), "v")
		Must(t, err)
		if took := time.Since(began); BoundsTime() && took >= dialTimeout {
			t.Errorf("put %d took %s", i, took)
		}
	}
}

// Reads and writes have separate connections, and the one for writes is idle when the member begins to hang.
func TestProxyAvoidsAHungMemberThatOnlyReadsHaveMet(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := start(t)
	proxy, _ := grpcProxy(t, Programs(t).Server, c.Members, "--dial-keepalive-time=1s", "--dial-keepalive-timeout=5s")
	kv := pb.NewKVClient(proxy.Conn())
	writeToEach := func() {
		for range 2 * len(c.Members) {
			_, err := kv.Put(within(t), &pb.PutRequest{Key: []byte("k")})
			Must(t, err)
		}
	}
	// The reads begin together, so none of them follows the loss of their connection.
	readFromEach := func() {
		var reads sync.WaitGroup
		for range 2 * len(c.Members) {
			reads.Go(func() {
				if _, err := kv.Range(within(t), &pb.RangeRequest{Key: []byte("k")}); err != nil {
					t.Error(err)
				}
			})
		}
		reads.Wait()
	}
	readFromEach()
	writeToEach()

	c.Followers()[0].Pause()
	readFromEach()
	writeToEach()
}

// The cluster judges every call by who makes it: what the proxy keeps for one client is shown to no other.
func TestGRPCProxyShowsNobodyWhatIsOthers(t *testing.T) {
	t.Parallel()
	member := Single(t, Programs(t).Server, cheap...)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{member})
	nobody := Client(t, proxy)
	if _, err := nobody.Put(within(t), "a/k", "secret"); err != nil {
		t.Fatal(err)
	}
	users(t, member)
	a, b := as(t, "a", password, proxy), as(t, "b", password, proxy)
	for range 3 {
		if got, err := a.Get(within(t), "a/k", clientv3.WithSerializable()); err != nil || len(got.Kvs) != 1 {
			t.Fatalf("%v, %v", got, err)
		}
		if _, err := b.Get(within(t), "a/k", clientv3.WithSerializable()); err != rpctypes.ErrPermissionDenied {
			t.Errorf("b reads a's key: %v", err)
		}
		if _, err := nobody.Get(within(t), "a/k", clientv3.WithSerializable()); err != rpctypes.ErrUserEmpty {
			t.Errorf("nobody reads a's key: %v", err)
		}
	}
	allowed := a.Watch(t.Context(), "a/k", clientv3.WithCreatedNotify())
	if told := <-allowed; told.Err() != nil {
		t.Errorf("a's watch: %v", told.Err())
	}
	if told := <-b.Watch(t.Context(), "a/k", clientv3.WithCreatedNotify()); told.Err() == nil {
		t.Error("b watches a's key")
	}
	if code, text := Page(t, proxy.ClientURL+"/health"); code != 200 {
		t.Errorf("with users the health is %d %s", code, text)
	}
}

// Clients of a proxy with a namespace see nothing else, and see its keys without the prefix; through both proxies alike.
func TestGRPCProxyWithANamespace(t *testing.T) {
	t.Parallel()
	member := Single(t, Programs(t).Server)
	direct := Client(t, member)
	var told []string
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		if _, err := direct.Delete(within(t), "", clientv3.WithPrefix()); err != nil {
			t.Fatal(err)
		}
		if _, err := direct.Put(within(t), "outside", "v"); err != nil {
			t.Fatal(err)
		}
		proxy, _ := grpcProxy(t, binary, []*Server{member}, "--namespace", "ns/")
		client := Client(t, proxy)
		var text strings.Builder
		watch := client.Watch(t.Context(), "", clientv3.WithPrefix(), clientv3.WithPrevKV())
		lease, err := client.Grant(within(t), 100)
		if err != nil {
			t.Fatal(err)
		}
		// A transaction says when the watch stands: its event is the first.
		Eventually(t, ReadyLimit, "the watch", func() error {
			if _, err := client.Put(within(t), "a", "1", clientv3.WithLease(lease.ID)); err != nil {
				return err
			}
			select {
			case response := <-watch:
				fmt.Fprintf(&text, "watch: %s\n", response.Events[0].Kv.Key)
				return nil
			case <-time.After(200 * time.Millisecond):
				return Wanted("an event")
			}
		})
		note := func(what string, kvs any, err error) { fmt.Fprintf(&text, "%s: %v %v\n", what, kvs, err) }
		keys := func(options ...clientv3.OpOption) (found []string) {
			got, err := client.Get(within(t), "\x00", append(options, clientv3.WithFromKey())...)
			if err != nil {
				t.Fatal(err)
			}
			for _, kv := range got.Kvs {
				found = append(found, string(kv.Key))
			}
			return found
		}
		txn, err := client.Txn(within(t)).If(clientv3.Compare(clientv3.Value("a"), "=", "1")).
			Then(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("b", "2")}, nil), clientv3.OpGet("a")).Commit()
		note("txn", string(txn.Responses[1].GetResponseRange().Kvs[0].Key), err)
		note("all", keys(), nil)
		rest, err := client.TimeToLive(within(t), lease.ID, clientv3.WithAttachedKeys())
		note("lease", fmt.Sprintf("%s", rest.Keys), err)
		_, err = client.Put(within(t), "", "x")
		note("empty key", "", err)
		deleted, err := client.Delete(within(t), "a", clientv3.WithPrevKV())
		note("delete", string(deleted.PrevKvs[0].Key), err)
		outside, err := direct.Get(within(t), "", clientv3.WithPrefix(), clientv3.WithKeysOnly())
		note("the cluster has", fmt.Sprintf("%s %s", outside.Kvs[0].Key, outside.Kvs[1].Key), err)
		told = append(told, text.String())
	}
	if told[0] != told[1] {
		t.Errorf("--- etcd's:\n%s--- ours:\n%s", told[0], told[1])
	}
}

// Proxies that share a prefix are all listed to their clients, by either proxy; one that stops is gone at once.
func TestGRPCProxiesListEachOther(t *testing.T) {
	t.Parallel()
	member := Single(t, Programs(t).Server)
	register := []string{"--resolver-prefix", "proxies", "--resolver-ttl", "60"}
	var proxies []*Server
	var addresses []string
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server, Programs(t).Server} {
		proxy, _ := grpcProxy(t, binary, []*Server{member}, register...)
		proxies = append(proxies, proxy)
		addresses = append(addresses, proxy.Endpoint())
	}
	slices.Sort(addresses)
	for _, proxy := range proxies {
		client := Client(t, proxy)
		Eventually(t, ReadyLimit, "the list", func() error {
			list, err := client.MemberList(within(t))
			if err != nil {
				return err
			}
			var listed []string
			for _, m := range list.Members {
				listed = append(listed, m.ClientURLs...)
			}
			slices.Sort(listed)
			if !slices.Equal(listed, addresses) {
				return Wanted("%v, not %v", listed, addresses)
			}
			return nil
		})
	}
}

// With --endpoints-auto-sync-interval a new member is used, and the old one may leave.
func TestGRPCProxyFollowsTheMembers(t *testing.T) {
	t.Parallel()
	c := ClusterOf(t, Single(t, Programs(t).Server))
	proxy, log := grpcProxy(t, Programs(t).Server, c.Members, "--endpoints-auto-sync-interval", "500ms")
	old, added := c.Members[0], join(t, c, c.Members[0], "new")
	Eventually(t, ReadyLimit, "the new member", func() error {
		if !strings.Contains(log.Text(), added.Endpoint()) {
			return Wanted("%s in the log", added.Endpoint())
		}
		return nil
	})
	leave(t, c, added, old)
	client := Client(t, proxy)
	Eventually(t, ReadyLimit, "a write at the new member", func() error {
		_, err := client.Put(within(t), "k", "v")
		return err
	})
}

// Certificates on both sides. One with a common name towards the members would make every client that user.
func TestGRPCProxyWithTLS(t *testing.T) {
	t.Parallel()
	authority := NewAuthority(t, "proxy")
	member := NewServer(t, Programs(t).Server, "m0")
	own := authority.Issue("server", For(member.Endpoint()))
	member.Secure(authority.Trusting(authority.Issue("test", nil)), "--cert-file", own.CertFile, "--key-file", own.KeyFile,
		"--trusted-ca-file", authority.File, "--client-cert-auth")
	member.Start("", "new")
	member.AwaitReady()
	nameless := authority.Issue("nameless", func(c *x509.Certificate) { c.Subject = pkix.Name{Organization: []string{"o"}} })
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		proxy := NewServer(t, binary, "proxy")
		shown := authority.Issue("front", For(proxy.Endpoint()))
		proxy.Secure(authority.Trusting(authority.Issue("client", nil)))
		line := []string{binary, "grpc-proxy", "start", "--listen-addr", proxy.Endpoint(), "--advertise-client-url", proxy.ClientURL,
			"--endpoints", member.ClientURL, "--cacert", authority.File, "--cert", nameless.CertFile, "--key", nameless.KeyFile,
			"--cert-file", shown.CertFile, "--key-file", shown.KeyFile, "--trusted-ca-file", authority.File,
			"--tls-min-version", "TLS1.2", "--tls-max-version", "TLS1.2", "--listen-cipher-suites", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"}
		entrance(t, "started gRPC proxy", line...)
		if _, err := Client(t, proxy).Put(within(t), "k", "v"); err != nil {
			t.Errorf("%s: %v", binary, err)
		}
		line[slices.Index(line, "--cert")+1], line[slices.Index(line, "--key")+1] = own.CertFile, own.KeyFile
		line[slices.Index(line, "--listen-addr")+1] = Address(t)
		process := exec.Command(line[0], line[1:]...)
		text, _ := process.CombinedOutput()
		if code := process.ProcessState.ExitCode(); code != 1 || !strings.Contains(string(text), "cert has non empty Common Name (server): "+own.CertFile) {
			t.Errorf("with a common name: %d %s", code, text)
		}
	}
}

// Both proxies take the same flags, with the same defaults but for pings that find out about a member that hangs.
func TestGRPCProxysFlags(t *testing.T) {
	t.Parallel()
	form := regexp.MustCompile(`(?m)^ +(?:-h, )?--([a-z0-9-]+)(?: ([a-z0-9]+))?  .*?(?:\(default ([^()]*)\))?$`)
	flags := func(binary string) (found []string) {
		text, err := exec.Command(binary, "grpc-proxy", "start", "--help").CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, text)
		}
		for _, match := range form.FindAllStringSubmatch(string(text), -1) {
			found = append(found, strings.Join(match[1:], " "))
		}
		return found
	}
	expected, got := flags(Programs(t).Peer), flags(Programs(t).Server)
	got = slices.DeleteFunc(got, func(line string) bool { return strings.HasPrefix(line, "quorate-") })
	for number, line := range expected {
		if line == "dial-keepalive-time duration " {
			expected[number] += "10s"
		}
	}
	if len(expected) < 30 || !slices.Equal(expected, got) {
		t.Errorf("--- expected:\n%s\n--- got:\n%s", strings.Join(expected, "\n"), strings.Join(got, "\n"))
	}
}

func TestAProxyLogsCallsWithoutTheirDataAndHasAPortForMetrics(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	pages := "http://" + Address(t)
	proxy := Single(t, Programs(t).Server).StartProxy("--experimental-enable-grpc-logging", "--metrics-addr="+pages)
	_, err := Client(t, proxy).Put(within(t), "secret-key", "secret-value")
	Must(t, err)
	if !proxy.Logs("/etcdserverpb.KV/Put") || strings.Contains(proxy.LogText(), "secret-") {
		t.Errorf("the proxy's log: %s", proxy.LogText())
	}
	for path, wanted := range map[string]string{"/metrics": "# TYPE ", "/health": `"health":"true"`} {
		if code, text := Page(t, pages+path); code != 200 || !strings.Contains(text, wanted) {
			t.Errorf("%s: %d %s", path, code, text)
		}
	}
}

func TestLocksAndElectionsStayInTheNamespace(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	must := func(_ any, err error) { Must(t, err) }
	member := Single(t, Programs(t).Server)
	direct, client := Client(t, member), Client(t, member.StartProxy("--namespace=ns/"))
	locks, elections := v3lockpb.NewLockClient(client.ActiveConnection()), v3electionpb.NewElectionClient(client.ActiveConnection())
	must(direct.Put(within(t), "outside/key", "secret"))

	must(locks.Unlock(within(t), &v3lockpb.UnlockRequest{Key: []byte("outside/key")}))
	if got, err := elections.Leader(within(t), &v3electionpb.LeaderRequest{Name: []byte("outside")}); err == nil {
		t.Errorf("a key outside was read: %v", got)
	}
	if _, err := client.SnapshotWithVersion(within(t)); err == nil {
		t.Error("the proxy passes a snapshot on")
	}

	lock, err := locks.Lock(within(t), &v3lockpb.LockRequest{Name: []byte("job")})
	Must(t, err)
	won, err := elections.Campaign(within(t), &v3electionpb.CampaignRequest{Name: []byte("chair")})
	Must(t, err)
	must(elections.Proclaim(within(t), &v3electionpb.ProclaimRequest{Leader: won.Leader, Value: []byte("mine")}))
	observer, err := elections.Observe(within(t), &v3electionpb.LeaderRequest{Name: []byte("chair")})
	Must(t, err)
	if seen, err := observer.Recv(); err != nil || string(seen.Kv.Key) != string(won.Leader.Key) || string(seen.Kv.Value) != "mine" {
		t.Errorf("observed %v, %v", seen, err)
	}
	if held, err := direct.Get(within(t), "ns/"+string(lock.Key)); err != nil || held.Count != 1 {
		t.Errorf("the lock %s is not in the namespace: %v", lock.Key, err)
	}

	must(locks.Unlock(within(t), &v3lockpb.UnlockRequest{Key: lock.Key}))
	must(elections.Resign(within(t), &v3electionpb.ResignRequest{Leader: won.Leader}))
	if left, err := direct.Get(within(t), "", clientv3.WithPrefix()); err != nil || left.Count != 1 || string(left.Kvs[0].Key) != "outside/key" {
		t.Errorf("left: %v, %v", left, err)
	}
}
