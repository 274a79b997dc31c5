package tls

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	. "quorate/tests/harness"
)

const sharedWarning = "one CA signs for clients and members"

// quorate runs the program under its own name, and gives what it prints.
func quorate(t *testing.T, arguments ...string) (string, error) {
	command := exec.Command(Programs(t).Server, arguments...)
	command.Args[0] = "quorate"
	said, err := command.CombinedOutput()
	return string(said), err
}

func mustRun(t *testing.T, arguments ...string) string {
	t.Helper()
	said, err := quorate(t, arguments...)
	if err != nil {
		t.Fatalf("quorate %v: %v: %s", arguments, err, said)
	}
	return said
}

func onlyOnQuorate(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd takes every trusted certificate for a member's")
	}
}

func hostOf(url string) string {
	return url[strings.LastIndex(url, "/")+1 : strings.LastIndex(url, ":")]
}

func listOf(members ...*Server) string {
	var parts []string
	for _, s := range members {
		parts = append(parts, s.Name+"="+s.PeerURL)
	}
	return strings.Join(parts, ",")
}

// clientOf reads a folder with ca.crt, client.crt and client.key.
func clientOf(t *testing.T, folder string) *tls.Config {
	pair, err := tls.LoadX509KeyPair(folder+"/client.crt", folder+"/client.key")
	Must(t, err)
	authorities, err := os.ReadFile(folder + "/ca.crt")
	Must(t, err)
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{pair}}
	config.RootCAs.AppendCertsFromPEM(authorities)
	return config
}

// ofMakeScript starts three members with the certificates of make.sh, which has one authority. It gives their folder, too.
func ofMakeScript(t *testing.T, flags ...string) (*Cluster, string) {
	pki, c := filepath.Join(t.TempDir(), "pki"), ClusterOf(t)
	for number := range 3 {
		s := NewServer(t, Programs(t).Server, fmt.Sprint("m", number), flags...)
		hosts := fmt.Sprintf("%s=%s,%s,127.0.0.1", s.Name, hostOf(s.ClientURL), hostOf(s.PeerURL))
		if said, err := exec.Command("../../../deploy/certificates/make.sh", pki, hosts).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, said)
		}

		own := filepath.Join(pki, s.Name)
		s.Secure(clientOf(t, pki+"/client"), "--cert-file", own+"/server.crt", "--key-file", own+"/server.key", "--trusted-ca-file", own+"/ca.crt")
		s.SecurePeers("--peer-cert-file", own+"/peer.crt", "--peer-key-file", own+"/peer.key", "--peer-trusted-ca-file", own+"/ca.crt")
		c.Members = append(c.Members, s)
	}

	for _, s := range c.Members {
		s.Start(listOf(c.Members...), "auto")
	}
	c.AwaitReady()
	return c, pki
}

func TestAClientOfASharedAuthorityIsNoMember(t *testing.T) {
	onlyOnQuorate(t)
	c, pki := ofMakeScript(t, "--initial-cluster-token=etcd-cluster")
	first, list := c.Members[0], listOf(c.Members...)

	app := NewServer(t, Programs(t).Server, "app", "--initial-cluster-token=etcd-cluster")
	app.SecurePeers("--peer-cert-file", pki+"/client/client.crt", "--peer-key-file", pki+"/client/client.key", "--peer-trusted-ca-file", pki+"/ca.crt")
	app.Start(list, "auto")
	Eventually(t, ReadyLimit, "the refusal", func() error {
		if !strings.Contains(app.LogText(), "whose certificate may be a client's") {
			return Wanted("it is not in the log")
		}
		return nil
	})

	for route, wanted := range map[string]int{
		"POST /quorate/stream": 403, "POST /quorate/control": 403, "POST /quorate/snapshot": 403, "POST /quorate/reverse": 403,
		"GET /members/hashkv": 403, "POST /members/promote/1": 403, "GET /members": 200, "GET /version": 200,
	} {
		method, path, _ := strings.Cut(route, " ")
		request, err := http.NewRequestWithContext(within(t), method, first.PeerURL+path, nil)
		Must(t, err)
		reply, err := first.HTTP().Do(request)
		Must(t, err)
		reply.Body.Close()
		if reply.StatusCode != wanted {
			t.Errorf("%s answers a client with %s", route, reply.Status)
		}
	}

	// A member's own certificate still brings it back, although the token is the default one.
	lost := c.Members[2]
	lost.CloseConn()
	lost.Kill()
	Must(t, os.RemoveAll(lost.DataDir))
	lost.Start(list, "auto")
	Eventually(t, 2*ReadyLimit, "three voters", func() error {
		found, err := Client(t, lost).MemberList(within(t))
		if err != nil || len(found.Members) != 3 || strings.Contains(fmt.Sprint(found.Members), "isLearner") {
			return Wanted("%v, %v", found, err)
		}
		return nil
	})
}

// Members that come from etcd may have any tokens, and connect with certificates that name no host.
func TestMembersOfASharedAuthorityNeedNoToken(t *testing.T) {
	onlyOnQuorate(t)
	authority := NewAuthority(t, "both")
	secure := func(s *Server) {
		own := authority.Issue(s.Name, For(s.Endpoint(), hostOf(s.PeerURL)))
		separate := authority.Issue(s.Name+"-client", func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} })
		s.Secure(authority.Trusting(authority.Issue("app", nil)), "--cert-file", own.CertFile, "--key-file", own.KeyFile, "--trusted-ca-file", authority.File)
		s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-trusted-ca-file", authority.File,
			"--peer-client-cert-file", separate.CertFile, "--peer-client-key-file", separate.KeyFile)
	}
	c := StartClusterOf(t, Programs(t).Server, 2, secure)
	client := Client(t, c.Members...)

	added := NewServer(t, Programs(t).Server, "added", "--initial-cluster-token=another")
	secure(added)
	var id uint64
	Eventually(t, ReadyLimit, "the addition", func() error {
		reply, err := client.MemberAdd(within(t), []string{added.PeerURL})
		if err == nil {
			id = reply.Member.ID
		}
		return err
	})
	added.Start(listOf(c.Members[0], c.Members[1], added), "existing")
	added.AwaitReady()

	// A member that was removed while it was down is no longer listed, and must still learn of its removal.
	added.Kill()
	Eventually(t, ReadyLimit, "the removal", func() error {
		_, err := client.MemberRemove(within(t), id)
		return err
	})
	added.Start(listOf(added), "existing")
	added.AwaitExit(ReadyLimit)
	if !strings.Contains(added.LogText(), "permanently removed") {
		t.Error("the removed member ends for another reason")
	}
}

// Only the leader can tell a member of the leader's own addition.
func TestAMemberThatWasDownFollowsALeaderThatItDoesNotKnow(t *testing.T) {
	onlyOnQuorate(t)
	c, pki := ofMakeScript(t)
	stale, list := c.Followers()[0], listOf(c.Members...)
	stale.CloseConn()
	stale.Kill()

	added := NewServer(t, Programs(t).Server, "m3")
	mustRun(t, "cert", "member", pki, "m3="+hostOf(added.PeerURL)+","+hostOf(added.ClientURL))
	added.Secure(clientOf(t, pki+"/client"), "--cert-file", pki+"/m3/server.crt", "--key-file", pki+"/m3/server.key")
	added.SecurePeers("--peer-cert-file", pki+"/m3/peer.crt", "--peer-key-file", pki+"/m3/peer.key", "--peer-trusted-ca-file", pki+"/ca.crt")
	added.Start(list, "auto")
	added.AwaitReady()
	Eventually(t, ReadyLimit, "the new leader", func() error {
		status, err := added.Status()
		if err == nil {
			_, err = Client(t, c.Leader()).MoveLeader(within(t), status.Header.MemberId)
		}
		return err
	})

	stale.AddFlags("--initial-cluster-token=etcd-cluster")
	stale.Start(list, "auto")
	stale.AwaitReady()
}

func TestTheStepsOfAReplacementKeepTheFolderWhole(t *testing.T) {
	onlyOnQuorate(t)
	pki := filepath.Join(t.TempDir(), "pki")
	Must(t, exec.Command("../../../deploy/certificates/make.sh", pki, "m1=10.0.0.1").Run())
	mustRun(t, "cert", "user", pki, "web", "--days=3")
	refuses := func(reason string, arguments ...string) {
		if said, err := quorate(t, append([]string{"cert"}, arguments...)...); err == nil || !strings.Contains(said, reason) {
			t.Errorf("%v: %v: %s", arguments, err, said)
		}
	}

	for _, whose := range []string{"members", "clients"} {
		mustRun(t, "cert", "authority", "add", pki, whose)
		mustRun(t, "cert", "authority", "renew", pki, whose)
	}
	if said := mustRun(t, "cert", "list", pki); !strings.Contains(said, " 2 days") {
		t.Errorf("a certificate has lost its date: %s", said)
	}
	refuses("could act as members", "authority", "retire", pki, "clients")
	mustRun(t, "cert", "authority", "retire", pki, "members")
	mustRun(t, "cert", "authority", "retire", pki, "clients")

	Must(t, os.Remove(pki+"/peer-ca.crt"))
	refuses("peer-ca.crt", "authority", "add", pki, "members")
}

// These are the steps of CHANGELOG.md for users of make.sh. The members read their files in the folder itself.
func TestMembersGetAnAuthorityOfTheirOwnWithoutAnOutage(t *testing.T) {
	onlyOnQuorate(t)
	c, pki := ofMakeScript(t)
	health := func() string {
		return mustRun(t, "ctl", "health", "--cluster", "--endpoints", c.Members[0].ClientURL,
			"--cacert", pki+"/ca.crt", "--cert", pki+"/client/client.crt", "--key", pki+"/client/client.key")
	}
	if said := health(); strings.Count(said, sharedWarning) != 1 || !strings.Contains(c.Members[0].LogText(), sharedWarning) {
		t.Errorf("the log or this does not warn once: %s", said)
	}

	// A restart may fail the calls at that member, so the cluster counts as down if a write fails at all members.
	var writing sync.WaitGroup
	running, stop := context.WithCancel(t.Context())
	defer writing.Wait()
	defer stop()
	client := Client(t, c.Members...)
	writing.Go(func() {
		for failures := 0; running.Err() == nil; {
			limited, cancel := context.WithTimeout(running, CallLimit)
			_, err := client.Put(limited, "key", "value")
			cancel()
			if failures++; err == nil {
				failures = 0
			} else if failures > len(c.Members) {
				t.Errorf("an outage: %v", err)
				return
			}
		}
	})
	restartAll := func() {
		for _, s := range c.Members {
			s.CloseConn()
			s.Signal(os.Interrupt)
			s.AwaitExit(ReadyLimit)
			s.AddFlags("--peer-trusted-ca-file", filepath.Join(pki, s.Name, "peer-ca.crt"))
			s.Start(listOf(c.Members...), "auto")
			s.AwaitReady()
		}
	}

	mustRun(t, "cert", "authority", "add", pki, "members")
	restartAll()
	if said, err := quorate(t, "cert", "authority", "retire", pki, "members"); err == nil {
		t.Fatalf("the old authority is retired while members need it: %s", said)
	}
	mustRun(t, "cert", "authority", "renew", pki, "members")
	mustRun(t, "cert", "authority", "retire", pki, "members")
	if said := health(); strings.Contains(said, "Warning") {
		t.Errorf("it still warns: %s", said)
	}

	restartAll()
	if reply, err := c.Members[0].HTTP().Get(c.Members[0].PeerURL + "/version"); err == nil {
		t.Errorf("the peer port answers a client with %s", reply.Status)
	}
}

func TestInitAndCertOverwriteNothing(t *testing.T) {
	onlyOnQuorate(t)
	folder := filepath.Join(t.TempDir(), "prod")
	contents := func() string {
		text, err := exec.Command("sh", "-c", `find "$0" -type f | sort | xargs cat`, folder).Output()
		Must(t, err)
		return string(text)
	}
	mustRun(t, "init", folder, "m1=10.0.0.1", "m2=m2.example.com")
	mustRun(t, "cert", "user", folder, "web", "--days=3")
	before := contents()

	for line, reason := range map[string]string{
		"init FOLDER m3=10.0.0.3":              "exists",
		"init FOLDER a=10.0.0.3 b=10.0.0.3":    "the same host",
		"init FOLDER root=10.0.0.3":            "no member can be named root",
		"cert user FOLDER m1":                  "exists",
		"cert user FOLDER ../out":              "not a valid name",
		"cert user FOLDER app --days=0":        "--days",
		"cert member FOLDER m1=10.0.0.3":       "exists",
		"cert member FOLDER m3=10.0.0.1":       "the same host",
		"cert renew FOLDER m1 nobody":          "not the directory of a member",
		"cert renew FOLDER/m1":                 "ca.key is missing",
		"cert authority retire FOLDER members": "no old CA",
	} {
		said, err := quorate(t, strings.Fields(strings.Replace(line, "FOLDER", folder, 1))...)
		if err == nil || !strings.Contains(said, reason) || contents() != before {
			t.Errorf("%s: %v: %s", line, err, said)
		}
	}

	if lines := strings.Split(mustRun(t, "cert", "list", folder), "\n"); !strings.Contains(lines[1], "2 days") || !strings.Contains(lines[1], "web/client.crt") {
		t.Errorf("the list begins with %q", lines[:2])
	}
}

func TestAMemberOfCertJoinsAClusterOfInit(t *testing.T) {
	onlyOnQuorate(t)
	folder := filepath.Join(t.TempDir(), "prod")
	first, second := hostOf(Address(t)), hostOf(Address(t))
	start := func(name string) {
		Beside(t, "env", "--chdir", filepath.Join(folder, name), Programs(t).Server, "--config-file=quorate.yaml")
	}

	mustRun(t, "init", folder, "m1="+first, "--config-dir=.", "--data-dir=data")
	start("m1")
	mustRun(t, "cert", "member", folder, "m2="+second)
	start("m2")
	for _, file := range []string{"m1/quorate.yaml", "env"} {
		if text, _ := os.ReadFile(filepath.Join(folder, file)); !strings.Contains(string(text), second+":") {
			t.Errorf("%s does not name the new member", file)
		}
	}

	through := &Server{ClientURL: "https://" + second + ":2379", TLS: clientOf(t, folder+"/root")}
	Eventually(t, 2*ReadyLimit, "a write through the new member", func() error {
		client := Client(t, through)
		defer client.Close()
		_, err := client.Put(within(t), "key", "value")
		return err
	})
}
