package tls

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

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
