package migration

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

const closedMessage = "closed the data directory to etcd"

func change(t *testing.T, c *Cluster, members ...*Server) {
	for _, s := range members {
		c.Change(s, syscall.SIGTERM, Programs(t).Server)
	}
}

// waits changes a member, and wants that it waits for others.
func waits(t *testing.T, c *Cluster, s *Server) {
	t.Helper()
	change(t, c, s)
	if !s.Logs("change the next member") {
		t.Fatalf("%s does not wait", s.Name)
	}
}

// inPod makes a member believe that it runs in Kubernetes, where its client port answers probes during the takeover.
func inPod(s *Server) {
	s.Environment = append(s.Environment, "KUBERNETES_SERVICE_HOST=127.0.0.1")
}

// refuses starts a program on a stopped member, and wants that it exits with this text.
func refuses(t *testing.T, c *Cluster, s *Server, binary, text string) {
	t.Helper()
	logged := len(s.LogText())
	c.Change(s, syscall.SIGTERM, binary)
	if s.AwaitExit(ReadyLimit) == 0 || !strings.Contains(s.LogText()[logged:], text) {
		t.Fatalf("%s does not exit with %q", s.Name, text)
	}
}

// ask sends an HTTP request, and returns the status with the body, or "closed".
func ask(t *testing.T, s *Server, method, path string) string {
	t.Helper()
	request, err := http.NewRequest(method, s.ClientURL+path, nil)
	Must(t, err)
	reply, err := s.HTTP().Do(request)
	if err != nil {
		return "closed"
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	Must(t, err)
	return fmt.Sprintf("%d %s", reply.StatusCode, body)
}

// secureCluster starts three members with TLS on both ports and a --wal-dir.
func secureCluster(t *testing.T, etcd string, flags ...string) *Cluster {
	authority := NewAuthority(t, "cluster")
	return StartClusterOf(t, etcd, 3, func(s *Server) {
		host := func(url string) string { return url[len("http://"):strings.LastIndex(url, ":")] }
		own := authority.Issue(s.Name, For(host(s.ClientURL), host(s.PeerURL), "127.0.0.1"))
		s.Secure(authority.Trusting(), "--cert-file", own.CertFile, "--key-file", own.KeyFile)
		s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-trusted-ca-file", authority.File,
			"--peer-client-cert-auth")
		s.AddFlags("--wal-dir", filepath.Join(filepath.Dir(s.DataDir), "log"))
		s.AddFlags(flags...)
	})
}

func TestATakeoverKeepsEverything(t *testing.T) {
	t.Parallel()
	onEachRelease(t, func(t *testing.T, etcd string) {
		c := secureCluster(t, etcd, "--snapshot-count=50", "--strict-reconfig-check=false")
		first, second, last := c.Members[0], c.Members[1], c.Members[2]

		// One changed member is a minority.
		inPod(first)
		waits(t, c, first)
		untouched := files(t, filepath.Dir(first.DataDir))
		for path, want := range map[string]string{
			"/livez": "200 ok", "/health?serializable=true": "200", "/readyz": "503 Quorate runs on 1 of 3", "/health": "503", "/version": "closed",
		} {
			if got := ask(t, first, http.MethodGet, path); !strings.HasPrefix(got, want) {
				t.Errorf("%s of a waiting member: %s", path, got)
			}
		}
		everybody := Client(t, c.Members...)
		c.Leader()
		for range 20 {
			_, err := everybody.Put(t.Context(), "through", "any member that serves")
			Must(t, err)
		}
		SameText(t, "the files of a minority", files(t, filepath.Dir(first.DataDir)), untouched)
		c.Change(first, syscall.SIGTERM, etcd)
		first.AwaitReady()

		// At the takeover, the first member has an old log, and does not know the learner.
		Stop(first)
		last.AwaitReady()
		addLearner(t, last)
		Fill(t, last, true)
		wantIDs := map[*Server]string{second: ids(t, second), last: ids(t, last)}
		want, lastTerm := state(t, last), term(t, last)
		addRoot(t, last)
		enableAuth(t, last)

		change(t, c, first, second)
		second.AwaitReady()
		refuses(t, c, first, etcd, "")
		change(t, c, first, last)
		c.AwaitReady()

		root, err := clientv3.New(clientv3.Config{Endpoints: []string{last.ClientURL}, TLS: last.TLS, Username: "root", Password: "secret"})
		Must(t, err)
		defer root.Close()
		_, err = root.AuthDisable(t.Context())
		Must(t, err)
		for _, s := range c.Members {
			Eventually(t, ReadyLimit, "the end of logins", func() error {
				_, err := Client(t, s).Get(t.Context(), "key")
				return err
			})
			SameText(t, "the data of "+s.Name, state(t, s), want)
			kept(t, s.DataDir)
		}
		for s, want := range wantIDs {
			SameText(t, "the ids", ids(t, s), want)
		}
		if got := term(t, last); got <= lastTerm {
			t.Errorf("the term went from %d to %d", lastTerm, got)
		}
	})
}

func TestATakeoverKeepsV2KeysAndLearners(t *testing.T) {
	t.Parallel()
	onEach(t, Releases(t)[:2], func(t *testing.T, etcd string) {
		voter := Single(t, etcd, "--enable-v2", "--snapshot-count=5")
		learner := NewServer(t, etcd, "learner", "--enable-v2")
		admin, ctx := Connect(t, voter)
		added, err := admin.MemberAddAsLearner(ctx, []string{learner.PeerURL})
		Must(t, err)
		learner.Start("m0="+voter.PeerURL+",learner="+learner.PeerURL, "existing")
		if !learner.Logs("published") {
			t.Fatal("the learner does not join")
		}
		for number := range 12 {
			ask(t, voter, http.MethodPut, fmt.Sprintf("/v2/keys/key%d?value=v", number))
		}
		want := ask(t, voter, http.MethodGet, "/v2/keys/?sorted=true")

		c := ClusterOf(t, voter, learner)
		waits(t, c, learner)
		change(t, c, voter)
		voter.AwaitReady()
		learner.AwaitLog("ready to serve client requests")
		SameText(t, "the v2 keys", ask(t, voter, http.MethodGet, "/v2/keys/?sorted=true"), want)

		// The promotion would fail if the cluster had made the learner a voter by itself.
		admin, ctx = Connect(t, voter)
		Eventually(t, ReadyLimit, "the promotion", func() error {
			_, err := admin.MemberPromote(ctx, added.Member.ID)
			return err
		})
	})
}

// The source's log has a gap where its leader sent it a snapshot.
func TestATakeoverFromAMemberThatHadReceivedASnapshot(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Next, 3, "--snapshot-count=10", "--snapshot-catchup-entries=1")
	leader, source, stale := c.Leader(), c.Followers()[0], c.Followers()[1]
	source.Kill()
	for number := range 300 {
		PutKey(t, leader, "key", fmt.Sprint(number))
	}
	c.Start(source)
	source.AwaitReady()
	source.AwaitLog("applied snapshot")
	stale.Kill()
	PutKey(t, source, "key", "last")
	want := state(t, source)

	leader.Kill()
	nameAsLost(c, leader)
	change(t, c, stale, source)
	stale.AwaitReady()
	SameText(t, "the data", state(t, stale), want)
}

func TestAMemberThatHasRunDoesNotJoinAgainEmpty(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Peer, 3)
	PutKey(t, c.Members[0], "key", "value")
	change(t, c, c.Members...)
	c.AwaitReady()

	s := c.Members[2]
	Stop(s)
	goBack(t, s, "")
	refuses(t, c, s, Programs(t).Server, "a Quorate cluster that still runs, replace the member")
	Must(t, os.Remove(filepath.Join(s.DataDir, "member", "returned-to-etcd")))
	refuses(t, c, s, Programs(t).Server, "has already run with the Quorate cluster")
	Must(t, os.RemoveAll(s.DataDir))
	refuses(t, c, s, Programs(t).Server, "already been bootstrapped")
}

func TestEmptyMembersDoNotBootstrapBesideOneThatWaits(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Peer, 3)
	PutKey(t, c.Members[0], "key", "value")
	waits(t, c, c.Members[0])

	Stop(c.Members[1])
	Stop(c.Members[2])
	Must(t, os.RemoveAll(c.Members[1].DataDir))
	refuses(t, c, c.Members[1], Programs(t).Server, "has the data of its etcd cluster")

	nameAsLost(c, c.Members[1])
	change(t, c, c.Members[0], c.Members[2])
	c.Members[2].AwaitReady()
	PutKey(t, c.Members[2], "key", "later")
}

// A snapshot may take longer than a liveness probe allows. Here it never comes, because the cluster has no quorum.
func TestAMemberThatWaitsForItsSnapshotIsAlive(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Peer, 5)
	PutKey(t, c.Members[0], "key", "value")
	late := c.Members[3]
	Stop(late)
	Stop(c.Members[4])
	nameAsLost(c, c.Members[3:]...)
	change(t, c, c.Members[:3]...)
	c.Members[0].AwaitReady()
	Stop(c.Members[1])
	Stop(c.Members[2])

	inPod(late)
	change(t, c, late)
	late.AwaitLog("set the files of etcd aside, and gets the data from the leader")
	Eventually(t, ReadyLimit, "answers to probes", func() error {
		if live, ready := ask(t, late, "GET", "/livez"), ask(t, late, "GET", "/readyz"); live != "200 ok\n" || !strings.HasPrefix(ready, "503") {
			return Wanted("/livez gives %q, and /readyz %q", live, ready)
		}
		return nil
	})

	// Outside a pod, only a closed port keeps the clients of a load balancer away.
	late.Environment = append(late.Environment, "KUBERNETES_SERVICE_HOST=")
	logged := len(late.LogText())
	change(t, c, late)
	Eventually(t, ReadyLimit, "a closed port", func() error {
		if !strings.Contains(late.LogText()[logged:], "this member takes no clients yet") {
			return Wanted("the reason in the log")
		}
		connection, err := net.Dial("tcp", late.Endpoint())
		if err == nil {
			connection.Close()
			return Wanted("a refusal")
		}
		return nil
	})
	c.Start(c.Members[1])
	late.AwaitReady()
}

func TestAMembershipChangeInFlightIsRefused(t *testing.T) {
	t.Parallel()
	etcd := Programs(t).Peer
	c := StartCluster(t, etcd, 2, "--strict-reconfig-check=false", "--election-timeout=3000")
	leader, follower := c.Leader(), c.Followers()[0]
	admin, _ := Connect(t, leader)
	PutKey(t, leader, "key", "value")

	follower.Kill()
	url := "http://" + Address(t)
	go admin.MemberAddAsLearner(t.Context(), []string{url})
	Eventually(t, ReadyLimit, "the entry in the leader's log", func() error {
		logs, _ := filepath.Glob(filepath.Join(leader.DataDir, "member", "wal", "*.wal"))
		if content, _ := os.ReadFile(logs[0]); !strings.Contains(string(content), url) {
			return Wanted("it is not there")
		}
		return nil
	})
	leader.Kill()

	before := files(t, leader.DataDir)
	refuses(t, c, leader, Programs(t).Server, "membership change that may not be committed")
	SameText(t, "the files", files(t, leader.DataDir), before)
}

// Two of three members change, and one of them is killed at each step. It first gets its old program back.
func TestATakeoverSurvivesAKillAtEachStep(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"source", "follower"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			killTakeoverAtEachStep(t, role == "source")
		})
	}
}

func killTakeoverAtEachStep(t *testing.T, isSource bool) {
	etcd, flags := Programs(t).Peer, []string{"--heartbeat-interval=30", "--election-timeout=300"}
	original := StartCluster(t, etcd, 3, flags...)
	behind, ahead := original.Followers()[0], original.Leader()
	third := original.Followers()[1]
	behind.Kill()
	PutKey(t, ahead, "key", "only in one of the two logs")
	want := hashOf(t, ahead)
	for _, s := range original.Members {
		Stop(s)
	}

	closed := map[bool]int{}
	for step, more := 1, true; more && !t.Failed(); step++ {
		more = false
		t.Run(fmt.Sprint("step ", step), func(t *testing.T) {
			var pair []*Server
			for _, from := range []*Server{ahead, behind} {
				s := NewServer(t, etcd, from.Name, flags...)
				s.PeerURL = from.PeerURL
				Succeed(t, "", "cp", "-a", "--sparse=always", from.DataDir, s.DataDir)
				pair = append(pair, s)
			}
			if !isSource {
				slices.Reverse(pair)
			}
			c, victim := ClusterOf(t, pair...), pair[0]
			nameAsLost(c, third)
			change(t, c, pair[1])
			more = killAtStep(t, victim, step, append(flags, "--quorate-lost-members="+third.Name)) == step

			c.Start(victim)
			Eventually(t, ReadyLimit, "the start or the end of etcd", func() error {
				if !victim.Ended() && !strings.Contains(victim.LogText(), "serving peer traffic") {
					return Wanted("neither")
				}
				return nil
			})
			closed[victim.Ended()]++
			if !victim.Ended() && pair[1].Healthy() == nil {
				t.Error("Quorate serves, and etcd can still run on the directory of its voter")
			}

			c.Change(victim, syscall.SIGKILL, Programs(t).Server)
			c.AwaitReady()
			for _, s := range pair {
				SameText(t, "the hashes of "+s.Name, hashOf(t, s), want)
				kept(t, s.DataDir)
			}
		})
	}
	if closed[true] == 0 || closed[false] == 0 {
		t.Errorf("the kills did not fall on both sides of the closing: %v", closed)
	}
}
