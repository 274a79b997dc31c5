package services

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	. "quorate/tests/harness"
)

// shortTokens are the flags for each kind of token, with a life of two seconds.
func shortTokens(t *testing.T) map[string][]string {
	key := filepath.Join(t.TempDir(), "key")
	Must(t, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))
	return map[string][]string{
		"simple": {"--bcrypt-cost=4", "--auth-token-ttl=2"},
		"jwt":    {"--bcrypt-cost=4", "--auth-token=jwt,sign-method=HS256,ttl=2s,priv-key=" + key},
	}
}

func (s *scene) root(line string) []string { return strings.Fields("--user=root:r " + line) }

func (s *scene) enableAuth() {
	for _, line := range []string{"user add root:r", "user grant-role root root", "auth enable"} {
		s.run(0, "", strings.Fields(line)...)
	}
}

// outliveTokens returns when the cluster has ended a lease that is at least as long as a token's life.
func (s *scene) outliveTokens() {
	grant := s.start(s.root("lease grant 3")...)
	grant.endsWith(0, "granted")
	s.awaitOutput("the end of the lease", "already expired", s.root("lease timetolive "+strings.Fields(grant.said.Text())[1]))
}

func (s *scene) awaitOutput(what, text string, words []string) {
	s.t.Helper()
	Eventually(s.t, ReadyLimit, what, func() error {
		p := s.start(words...)
		if <-p.ended; !strings.Contains(p.said.Text(), text) {
			return Wanted("%s", p.said.Text())
		}
		return nil
	})
}

func (s *scene) restart() {
	s.server.Kill()
	s.server.Start("", "new")
	s.server.AwaitReady()
}

// followers are the commands that run for long, by what they print after `put config/a changed`.
type followers struct {
	*scene
	login    []string
	printing []*process
	silent   []*process
}

func (s *scene) startFollowers(login ...string) *followers {
	f := &followers{scene: s, login: login}
	for _, line := range []string{"watch config/a --rev=1", "elect config --listen"} {
		f.printing = append(f.printing, s.start(append(strings.Fields(line), login...)...))
	}
	for _, line := range []string{"render config --to-folder=out", "register web a a:1 --ttl=30", "elect boss a --ttl=30", "lock job --ttl=30"} {
		f.silent = append(f.silent, s.start(append(strings.Fields(line), login...)...))
	}
	return f
}

// follow changes a key and deletes the instance, and wants every command to notice what concerns it.
func (f *followers) follow(value string) {
	f.t.Helper()
	words := func(line string) []string { return append(strings.Fields(line), f.login...) }
	f.awaitOutput("a write", "OK", words("put config/a "+value))
	for _, p := range f.printing {
		p.says(value, 1)
	}
	f.awaitFile("out/a", value)

	f.awaitOutput("the instance", "1", words("del web/a"))
	f.awaitOutput("the instance again", "a:1", words("get web/a"))
	f.awaitOutput("the leader", "boss/", words("get --prefix boss/"))
	f.awaitOutput("the holder", "job/", words("get --prefix job/"))
	for _, p := range append(f.printing, f.silent...) {
		if p.hasEnded() {
			f.t.Fatalf("%v has ended: %s", p.Args, p.said.Text())
		}
	}
}

func TestCommandsOutliveAuthEnableTheirTokensAndARestart(t *testing.T) {
	t.Parallel()
	for kind, flags := range shortTokens(t) {
		t.Run(kind, func(t *testing.T) {
			s := newScene(t, flags...)
			f := s.startFollowers("--user=root:r")
			f.printing = append(f.printing, s.start(s.root("observe config/")...), s.start(s.root("discover config --watch")...))
			f.follow("before")

			s.enableAuth()
			f.follow("enabled")
			s.outliveTokens()
			s.restart()
			f.follow("restarted")

			// A password that no longer works is final.
			change := s.prepare(s.root("user passwd root --interactive=false")...)
			change.Stdin = strings.NewReader("other\n")
			change.launch().endsWith(0, "")
			s.restart()
			f.printing[0].endsWith(5, "authentication failed")
		})
	}
}

func TestAHolderThatMayNoLongerSeeItsKeyEnds(t *testing.T) {
	s := newScene(t, "--bcrypt-cost=4")
	for _, line := range []string{"user add app:a", "role add app", "role grant-permission app --prefix readwrite job", "user grant-role app app"} {
		s.run(0, "", strings.Fields(line)...)
	}
	s.enableAuth()
	p := s.start("--user=app:a", "lock", "job", "--ttl=8", "--", "sh", "-c", "echo one > log; sleep 90")
	s.awaitFile("log", "one\n")

	s.run(0, "", s.root("user revoke-role app app")...)
	s.run(0, "1", s.root("del --prefix job/")...)
	p.endsWith(1, "")
}

func TestCommandsWithALoginWaitForTheirCluster(t *testing.T) {
	s := newScene(t, "--bcrypt-cost=4")
	s.enableAuth()
	s.server.Kill()
	f := s.startFollowers("--user=root:r", "--dial-timeout=500ms", "--command-timeout=2s")
	for _, p := range append(f.printing, f.silent...) {
		p.says("waiting", 1)
	}
	s.run(2, "no member answers", s.root("lock other --wait=0 --command-timeout=1s -- true")...)

	s.restart()
	f.login = f.login[:1]
	f.follow("started")
	s.run(2, "authentication failed", "--user=root:wrong", "lock", "other")
}

func TestCommandsUseARenewedCertificate(t *testing.T) {
	t.Parallel()
	authority := NewAuthority(t, "ca")
	server := NewServer(t, Programs(t).Server, "m0")
	own, old := authority.Issue("member", For(server.Endpoint())), authority.Issue("app", nil)
	server.Secure(authority.Trusting(own), "--cert-file", own.CertFile, "--key-file", own.KeyFile, "--trusted-ca-file", authority.File, "--client-cert-auth")
	s := &scene{t, server, nil, t.TempDir()}
	s.restart()
	f := s.startFollowers("--cacert", authority.File, "--cert", old.CertFile, "--key", old.KeyFile)
	f.follow("old")

	// The new certificate takes the place of the old one's files.
	authority.Issue("app", nil)
	server.AddFlags("--client-crl-file", authority.Revoke("revoked", old))
	s.restart()
	f.follow("renewed")
}

func TestAWatchStreamKeepsItsLogin(t *testing.T) {
	t.Parallel()
	for kind, flags := range shortTokens(t) {
		t.Run(kind, func(t *testing.T) {
			s := newScene(t, flags...)
			s.enableAuth()
			for _, line := range []string{"user add app:a", "role add app", "role grant-permission app read k --prefix", "user grant-role app app"} {
				s.run(0, "", s.root(line)...)
			}

			limited, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
			defer cancel()
			var ctx context.Context
			open := func() pb.Watch_WatchClient {
				stream, err := pb.NewWatchClient(s.server.Conn()).Watch(ctx)
				Must(t, err)
				return stream
			}
			refused := func(stream pb.Watch_WatchClient, key, reason string) {
				t.Helper()
				create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}
				Must(t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
				reply, err := stream.Recv()
				Must(t, err)
				if reply.Canceled != (reason != "") || !strings.Contains(reply.CancelReason, reason) {
					t.Fatalf("a watch of %s: %v, not %q", key, reply, reason)
				}
			}

			// The token is short. If it is still valid after the stream's headers, it was valid when the stream opened.
			var stream pb.Watch_WatchClient
			Eventually(t, ReadyLimit, "a stream that opens with a valid token", func() error {
				login, err := pb.NewAuthClient(s.server.Conn()).Authenticate(limited, &pb.AuthenticateRequest{Name: "app", Password: "a"})
				Must(t, err)
				ctx = metadata.AppendToOutgoingContext(limited, "token", login.Token)
				stream = open()
				_, err = stream.Header()
				Must(t, err)
				_, err = pb.NewKVClient(s.server.Conn()).Range(ctx, &pb.RangeRequest{Key: []byte("k")})
				return err
			})
			s.outliveTokens()
			refused(open(), "k1", "invalid auth token")
			if kind == "jwt" {
				refused(stream, "k1", "invalid auth token")
				return
			}
			refused(stream, "k1", "")
			refused(stream, "other", "permission denied")

			change := s.prepare(s.root("user passwd app --interactive=false")...)
			change.Stdin = strings.NewReader("b\n")
			change.launch().endsWith(0, "")
			refused(stream, "k2", "invalid auth token")
		})
	}
}

// asUTF16 returns a text as Windows PowerShell saves it.
func asUTF16(text string) string {
	var saved []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		saved = binary.LittleEndian.AppendUint16(saved, unit)
	}
	return string(saved)
}

func TestUsersAndRulesAreReadAsWindowsSavesThem(t *testing.T) {
	folder := t.TempDir()
	rules := filepath.Join(folder, "rules.txt")
	Must(t, os.WriteFile(rules, []byte(asUTF16("# all\r\nrecord\r\n")), 0o644))
	s := newScene(t, "--bcrypt-cost=4", "--quorate-audit-log="+filepath.Join(folder, "audit.log"), "--quorate-audit-rules="+rules)

	s.write("root.txt", "\ufeffsecret\r\n")
	s.write("web.txt", asUTF16("s\u00fcd\r\n"))
	s.write("users.json", asUTF16(`{"root": {"password-file": "root.txt"}, "web": {"password-file": "web.txt", "read": ["a"]}}`))
	s.prints("Authentication is on, with the users web, root\n", "auth", "apply", "users.json")
	s.prints("OK\n", "--user=root:secret", "put", "a", "1")
	s.prints("a\n1\n", "--user=web:s\u00fcd", "get", "a")

	s.run(3, "more than 64 MiB", "auth", "apply", "/dev/zero")
}

func TestASessionOutlivesItsToken(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	Must(t, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))
	s := newScene(t, "--bcrypt-cost=4", "--auth-token=jwt,sign-method=HS256,ttl=3s,priv-key="+key)
	s.enableAuth()
	root, err := clientv3.New(clientv3.Config{Endpoints: []string{s.server.ClientURL}, Username: "root", Password: "r", DialTimeout: CallLimit})
	Must(t, err)
	defer root.Close()
	s.client = root

	p := s.start("--user=root:r", "lock", "l", fmt.Sprint("--ttl=", SessionSeconds), "--",
		"sh", "-c", "echo begun; until test -e done; do sleep 0.05; done; echo held")
	p.says("begun", 1)
	s.outliveTokens()
	AwaitRenewals(t, root, SessionRenewals, s.leasesOf("l/")...)
	s.write("done", "")
	p.endsWith(0, "held")
}
