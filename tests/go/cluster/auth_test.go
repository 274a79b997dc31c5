package cluster

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	. "quorate/tests/harness"
)

// password is long and odd enough to be found wherever it should not be.
const password = "pass-w0rd-nobody-else-has"

// users makes root, and a and b with a role each on "a/" and "b/", and turns auth on. The others know of it, too, when it is done.
func users(t *testing.T, s *Server, others ...*Server) {
	t.Helper()
	client := Client(t, s)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"root", "a", "b"} {
		must(client.UserAdd(within(t), name, password))
		must(client.RoleAdd(within(t), name))
		must(client.UserGrantRole(within(t), name, name))
	}
	for _, name := range []string{"a", "b"} {
		must(client.RoleGrantPermission(within(t), name, name+"/", name+"0", clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	must(client.AuthEnable(within(t)))
	for _, other := range others {
		// A log-in waits until the member has what was committed before.
		token(t, other, "a", password)
	}
}

// as is a client that logs in by itself.
func as(t *testing.T, name, secret string, members ...*Server) *clientv3.Client {
	t.Helper()
	var endpoints []string
	for _, member := range members {
		endpoints = append(endpoints, member.ClientURL)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: CallLimit, Username: name, Password: secret})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// token logs in by hand.
func token(t *testing.T, s *Server, name, secret string) string {
	t.Helper()
	reply, err := pb.NewAuthClient(s.Conn()).Authenticate(within(t), &pb.AuthenticateRequest{Name: name, Password: secret})
	if err != nil {
		t.Fatal(err)
	}
	return reply.Token
}

// put writes with a token: no client refreshes it.
func put(t *testing.T, s *Server, token, key string) error {
	ctx := metadata.AppendToOutgoingContext(within(t), rpctypes.TokenFieldNameGRPC, token)
	_, err := pb.NewKVClient(s.Conn()).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte("v")})
	return err
}

// A token is good at every member, also at one that was restarted since, and at all of them after all were.
func TestTokensAreGoodAtEveryMember(t *testing.T) {
	t.Parallel()
	c := start(t, "--bcrypt-cost", "4")
	users(t, c.Members[0], c.Members[1:]...)
	for i, s := range c.Members {
		secret := token(t, s, "a", password)
		for _, other := range c.Members {
			if err := put(t, other, secret, fmt.Sprint("a/", i)); err != nil {
				t.Errorf("the token of %s at %s: %v", s.Name, other.Name, err)
			}
		}
	}
	secret := token(t, c.Members[0], "a", password)
	for _, s := range c.Members {
		s.Kill()
		s.CloseConn()
	}
	c.StartAll()
	c.AwaitReady()
	for _, s := range c.Members {
		if err := put(t, s, secret, "a/after"); err != nil {
			t.Errorf("after the restart, at %s: %v", s.Name, err)
		}
	}
}

// What becomes of one user is nothing to the others; what becomes of a user ends its own tokens at once, everywhere.
func TestAUsersChangeIsItsOwn(t *testing.T) {
	t.Parallel()
	c := start(t, "--bcrypt-cost", "4")
	users(t, c.Members[0], c.Members[1:]...)
	a, b := token(t, c.Members[1], "a", password), token(t, c.Members[2], "b", password)
	root := as(t, "root", password, c.Members[0])
	if _, err := root.UserChangePassword(within(t), "b", "new"); err != nil {
		t.Fatal(err)
	}
	if _, err := root.UserAdd(within(t), "c", password); err != nil {
		t.Fatal(err)
	}
	for _, s := range c.Members {
		if err := put(t, s, a, "a/1"); err != nil {
			t.Errorf("the untouched user at %s: %v", s.Name, err)
		}
		// A member may not have heard of the change yet.
		Eventually(t, ReadyLimit, "the old token's end at "+s.Name, func() error {
			if err := rpctypes.Error(put(t, s, b, "b/1")); err != rpctypes.ErrInvalidAuthToken {
				return Wanted("%v", err)
			}
			return nil
		})
	}
	if err := put(t, c.Members[0], token(t, c.Members[1], "b", "new"), "b/1"); err != nil {
		t.Errorf("with the new password: %v", err)
	}
	// The role goes: the token stays, and permits nothing.
	if _, err := root.UserRevokeRole(within(t), "a", "a"); err != nil {
		t.Fatal(err)
	}
	if err := rpctypes.Error(put(t, c.Members[0], a, "a/1")); err != rpctypes.ErrPermissionDenied {
		t.Errorf("without the role: %v", err)
	}
	if _, err := root.UserDelete(within(t), "a"); err != nil {
		t.Fatal(err)
	}
	if _, err := root.UserAdd(within(t), "a", password); err != nil {
		t.Fatal(err)
	}
	if err := rpctypes.Error(put(t, c.Members[0], a, "a/1")); err != rpctypes.ErrInvalidAuthToken {
		t.Errorf("the token of another user of the same name: %v", err)
	}
}

// A watcher whose user loses its right is told so, and sees nothing that was written since.
func TestALostRightEndsWatchers(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server, "--bcrypt-cost", "4")
	users(t, s)
	root, client := as(t, "root", password, s), as(t, "a", password, s)
	other := as(t, "b", password, s)
	watch, kept := client.Watch(t.Context(), "a/", clientv3.WithPrefix()), other.Watch(t.Context(), "b/", clientv3.WithPrefix())
	write := func(key string) {
		t.Helper()
		if _, err := root.Put(within(t), key, "v"); err != nil {
			t.Fatal(err)
		}
	}
	write("a/before")
	if response := <-watch; len(response.Events) != 1 || string(response.Events[0].Kv.Key) != "a/before" {
		t.Fatalf("%v", response)
	}
	if _, err := root.RoleRevokePermission(within(t), "a", "a/", "a0"); err != nil {
		t.Fatal(err)
	}
	write("a/after")
	write("b/after")
	for response := range watch {
		for _, event := range response.Events {
			t.Errorf("seen without the right: %s", event.Kv.Key)
		}
		if response.Canceled && response.Err() != nil && !strings.Contains(response.Err().Error(), "permission denied") {
			t.Errorf("the reason: %v", response.Err())
		}
	}
	if response := <-kept; len(response.Events) != 1 {
		t.Errorf("the other's watcher: %v", response)
	}
}

// jwt writes an Ed25519 key pair and gives the flag's value.
func jwt(t *testing.T, ttl string) string {
	t.Helper()
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write := func(name, kind string, der []byte, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	publicDER, err := x509.MarshalPKIXPublicKey(public)
	publicFile := write("public.pem", "PUBLIC KEY", publicDER, err)
	privateDER, err := x509.MarshalPKCS8PrivateKey(private)
	privateFile := write("private.pem", "PRIVATE KEY", privateDER, err)
	return "jwt,pub-key=" + publicFile + ",priv-key=" + privateFile + ",sign-method=EdDSA,ttl=" + ttl
}

// A client goes on when its token ran out, and when the server was restarted; a change of others does not touch it.
func TestClientsRefreshTheirTokens(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server, "--bcrypt-cost", "4", "--auth-token", jwt(t, "1s"))
	users(t, s)
	client := as(t, "a", password, s)
	if _, err := client.Put(within(t), "a/1", "v"); err != nil {
		t.Fatal(err)
	}
	old := token(t, s, "a", password)
	if _, err := as(t, "root", password, s).UserAdd(within(t), "c", password); err != nil {
		t.Fatal(err)
	}
	Eventually(t, ReadyLimit, "the token's end", func() error {
		switch err := rpctypes.Error(put(t, s, old, "a/1")); err {
		case rpctypes.ErrInvalidAuthToken:
			return nil
		case nil:
			return Wanted("it is still good")
		default:
			t.Errorf("before its end: %v", err)
			return nil
		}
	})
	if _, err := client.Put(within(t), "a/2", "v"); err != nil {
		t.Errorf("after the token ran out: %v", err)
	}
	s.Kill()
	s.CloseConn()
	s.Start("", "new")
	s.AwaitReady()
	if _, err := client.Put(within(t), "a/3", "v"); err != nil {
		t.Errorf("after the restart: %v", err)
	}
	lease, err := client.Grant(within(t), 100)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.KeepAliveOnce(within(t), lease.ID); err != nil {
		t.Errorf("keep alive: %v", err)
	}
}

// With simple tokens, too, a client outlives the server's restart, and a change of its password only with the new one.
func TestClientsOutliveARestart(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server, "--bcrypt-cost", "4")
	users(t, s)
	client := as(t, "a", password, s)
	if _, err := client.Put(within(t), "a/1", "v"); err != nil {
		t.Fatal(err)
	}
	s.Kill()
	s.CloseConn()
	s.Start("", "new")
	s.AwaitReady()
	if _, err := client.Put(within(t), "a/2", "v"); err != nil {
		t.Errorf("after the restart: %v", err)
	}
	if _, err := as(t, "root", password, s).UserChangePassword(within(t), "a", "new"); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Put(within(t), "a/3", "v"); err == nil {
		t.Error("the old password still serves")
	}
	if _, err := as(t, "a", "new", s).Put(within(t), "a/4", "v"); err != nil {
		t.Errorf("with the new password: %v", err)
	}
}

// Neither the log, at its most talkative, nor the data folder shows a password or a token; the log shows no value either.
func TestSecretsStaySecret(t *testing.T) {
	t.Parallel()
	const value = "value-nobody-else-has"
	s := Single(t, Programs(t).Server, "--bcrypt-cost", "4", "--log-level", "debug")
	users(t, s)
	secret := token(t, s, "a", password)
	if err := put(t, s, secret, "a/1"); err != nil {
		t.Fatal(err)
	}
	client := as(t, "a", password, s)
	if _, err := client.Put(within(t), "a/2", value); err != nil {
		t.Fatal(err)
	}
	if _, err := client.UserChangePassword(within(t), "a", password+"2"); err == nil {
		t.Error("a user changed its password without being root")
	}
	if _, err := as(t, "root", password, s).UserChangePassword(within(t), "a", password+"3"); err != nil {
		t.Fatal(err)
	}
	if err := put(t, s, secret, "a/1"); rpctypes.Error(err) != rpctypes.ErrInvalidAuthToken {
		t.Errorf("the old token: %v", err)
	}
	ctx := metadata.AppendToOutgoingContext(within(t), rpctypes.TokenFieldNameGRPC, "token-nobody-else-has")
	if _, err := pb.NewKVClient(s.Conn()).Range(ctx, &pb.RangeRequest{Key: []byte("a/1")}); err == nil {
		t.Error("a wrong token was let through")
	}
	if _, err := pb.NewAuthClient(s.Conn()).Authenticate(within(t), &pb.AuthenticateRequest{Name: "a", Password: "wrong-" + password}); err == nil {
		t.Error("a wrong password was let through")
	}
	s.Kill()
	for what, text := range map[string]string{"password": password, "token": secret, "token's seal": secret[strings.IndexByte(secret, '.')+1:], "wrong token": "token-nobody-else-has", "value": value} {
		if strings.Contains(s.LogText(), text) {
			t.Errorf("the log shows the %s", what)
		}
		if what == "value" {
			continue
		}
		err := filepath.WalkDir(s.DataDir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			content, err := os.ReadFile(path)
			if strings.Contains(string(content), text) {
				t.Errorf("%s shows the %s", path, what)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}
}

// Keys that do not fit stop the start, and name their flag's trouble.
func TestBadTokenSettingsStopTheStart(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{"jwt,sign-method=RS256,priv-key=/nonexistent", "jwt,sign-method=RS256", "jwt,sign-method=nonsense", "nonsense"} {
		s := NewServer(t, Programs(t).Server, "m0", "--auth-token", setting)
		s.Start("", "new")
		if code := s.AwaitExit(ReadyLimit); code != 1 {
			t.Errorf("%s: exit %d", setting, code)
		}
		if !s.Logs("auth: ") {
			t.Errorf("%s: %s", setting, s.LogText())
		}
	}
}

// A flood of log-ins is bounded: whoever does not fit is refused and may come again, and the others are served meanwhile.
func TestLogInsAreBounded(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server, "--bcrypt-cost", "12")
	client := Client(t, s)
	for _, name := range []string{"root"} {
		if _, err := client.UserAdd(within(t), name, password); err != nil {
			t.Fatal(err)
		}
		if _, err := client.UserGrantRole(within(t), name, "root"); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := client.AuthEnable(within(t)); err != nil {
		t.Fatal(err)
	}
	secret := token(t, s, "root", password)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	answers := make(chan error, 1_300)
	for i := range cap(answers) {
		go func() {
			_, err := pb.NewAuthClient(s.Conn()).Authenticate(ctx, &pb.AuthenticateRequest{Name: fmt.Sprint("nobody", i), Password: "p"})
			answers <- rpctypes.Error(err)
		}()
	}
	// The first refusals come at once: the queue is full.
	for err := range answers {
		if err == rpctypes.ErrTooManyRequests {
			break
		}
		if err != rpctypes.ErrAuthFailed {
			t.Fatalf("a log-in: %v", err)
		}
	}
	if err := put(t, s, secret, "k"); err != nil {
		t.Errorf("a write beside the flood: %v", err)
	}
}

// After a restart all clients of one user log in at once. None of them may be refused, and every token that is used must
// outlive the time to live of an unused one. The table of tokens in use is bounded: it drops the tokens that were used least
// recently.
func TestTenThousandClientsOfOneUser(t *testing.T) {
	t.Parallel()
	const clients, ttl = 10_000, 30 * time.Second
	s := Single(t, Programs(t).Server, "--bcrypt-cost", "10", "--auth-token-ttl", fmt.Sprint(int(ttl/time.Second)))
	users(t, s)
	connections := make([]*grpc.ClientConn, 50)
	for i := range connections {
		connection, err := grpc.NewClient(s.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		defer connection.Close()
		connections[i] = connection
	}
	each := func(what string, ask func(ctx context.Context, number int, connection *grpc.ClientConn) error) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		failed := make(chan error, clients)
		var wait sync.WaitGroup
		for number := range clients {
			wait.Go(func() {
				if err := ask(ctx, number, connections[number%len(connections)]); err != nil {
					failed <- err
				}
			})
		}
		wait.Wait()
		if len(failed) > 0 {
			t.Fatalf("%s: %d of %d clients: %v", what, len(failed), clients, <-failed)
		}
	}
	tokens, used := make([]string, clients), make([]time.Time, clients)
	logIn := func(ctx context.Context, number int, connection *grpc.ClientConn) error {
		used[number] = time.Now()
		reply, err := pb.NewAuthClient(connection).Authenticate(ctx, &pb.AuthenticateRequest{Name: "a", Password: password})
		tokens[number] = reply.GetToken()
		return err
	}
	each("log-in", logIn)

	// Every token is used again and again, until each has lived for longer than it would have unused.
	began, pace := time.Now(), time.NewTicker(ttl/5)
	defer pace.Stop()
	for isLast := false; !isLast; {
		if isLast = time.Since(began) > ttl+3*time.Second; !isLast {
			<-pace.C
		}
		each("use", func(ctx context.Context, number int, connection *grpc.ClientConn) error {
			previous := used[number]
			used[number] = time.Now()
			withToken := metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, tokens[number])
			_, err := pb.NewKVClient(connection).Range(withToken, &pb.RangeRequest{Key: []byte("a/1")})
			// On a slow machine, a token can go unused for so long that it rightly expires.
			if errors.Is(rpctypes.Error(err), rpctypes.ErrInvalidAuthToken) && time.Since(previous) > ttl-time.Second {
				return logIn(ctx, number, connection)
			}
			return err
		})
	}
}

// Where nobody leads, who has a password can still look for the cause, and nothing else.
func TestALogInWithoutALeader(t *testing.T) {
	t.Parallel()
	c := start(t, "--bcrypt-cost", "4")
	alone := c.Followers()[0]
	users(t, c.Members[0], c.Members[1:]...)
	if err := put(t, c.Members[0], token(t, c.Members[0], "a", password), "a/key"); err != nil {
		t.Fatal(err)
	}
	Eventually(t, ReadyLimit, "the key at "+alone.Name, func() error {
		reply, err := as(t, "a", password, alone).Get(within(t), "a/key", clientv3.WithSerializable())
		if err == nil && reply.Count != 1 {
			err = Wanted("the key")
		}
		return err
	})
	for _, s := range c.Members {
		if s != alone {
			s.Kill()
			s.CloseConn()
		}
	}
	client := as(t, "a", password, alone)
	if reply, err := client.Get(within(t), "a/key", clientv3.WithSerializable()); err != nil || reply.Count != 1 {
		t.Errorf("its own copy: %v, %v", reply, err)
	}
	if status, err := client.Status(within(t), alone.ClientURL); err != nil || status.Leader != 0 {
		t.Errorf("its status: %v, %v", status, err)
	}
	backup, err := as(t, "root", password, alone).Snapshot(within(t))
	if err != nil {
		t.Fatal(err)
	}
	if bytes, err := io.Copy(io.Discard, backup); err != nil || bytes == 0 {
		t.Errorf("root's backup: %d bytes, %v", bytes, err)
	}
	backup.Close()
	if _, err := client.Get(within(t), "b/key", clientv3.WithSerializable()); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("another one's key: %v", err)
	}
	if _, err := pb.NewAuthClient(alone.Conn()).Authenticate(within(t), &pb.AuthenticateRequest{Name: "a", Password: "wrong"}); err == nil {
		t.Error("a wrong password was taken")
	}
}

func TestTheFirstLoginNeedsNoQuorum(t *testing.T) {
	a := newAutomatic(t, 2, "--bcrypt-cost=4")
	a.found()
	for _, line := range []string{"user add root:secret", "auth enable"} {
		if text, code := control(t, a.Members[0], strings.Fields(line)...); code != 0 {
			t.Fatalf("%s: %s", line, text)
		}
	}

	a.wipe(a.Members[1])
	Eventually(t, ReadyLimit, "a snapshot of the survivor", func() error {
		if text, code := control(t, a.Members[0], "--user=root:secret", "snapshot", "save", "--allow-stale", t.TempDir()+"/last.db"); code != 0 {
			return Wanted("%s", text)
		}
		return nil
	})
}

func TestAWatchFromBeforeAuthEnableNeedsALogin(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	must := func(_ any, err error) { Must(t, err) }
	s := Single(t, Programs(t).Server, "--bcrypt-cost=4")
	proxy, admin := s.StartProxy(), Client(t, s)
	must(admin.UserAdd(within(t), "root", "secret"))
	must(admin.UserGrantRole(within(t), "root", "root"))

	connect := func(to *Server, user string) *clientv3.Client {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{to.Endpoint()}, Username: user, Password: "secret"})
		Must(t, err)
		t.Cleanup(func() { client.Close() })
		return client
	}
	watches := map[string][]clientv3.WatchChan{}
	for _, user := range []string{"", "root"} {
		for _, to := range []*Server{s, proxy} {
			watch := connect(to, user).Watch(within(t), "k", clientv3.WithCreatedNotify())
			<-watch
			watches[user] = append(watches[user], watch)
		}
	}

	must(admin.AuthEnable(within(t)))
	must(connect(s, "root").Put(within(t), "k", "secret"))
	for user, channels := range watches {
		for index, watch := range channels {
			got := <-watch
			isRefused := got.Err() != nil && strings.Contains(got.Err().Error(), "user name is empty")
			if user == "" && !isRefused || user != "" && len(got.Events) != 1 {
				t.Errorf("watch %d of %q: %v, %v", index, user, got.Events, got.Err())
			}
		}
	}
}
