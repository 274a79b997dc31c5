package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// registry is a place for so many members at a store with the v3 API, and the flags that lead there.
func registry(t *testing.T, client *clientv3.Client, endpoints []string, token, size string) []string {
	t.Helper()
	if size != "" {
		if _, err := client.Put(within(t), "/_etcd/registry/"+token+"/_config/size", size); err != nil {
			t.Fatal(err)
		}
	}
	return []string{"--discovery-token", token, "--discovery-endpoints", strings.Join(endpoints, ",")}
}

// finder is a member that knows nothing but where the others are to be met.
func finder(t *testing.T, binary, name string, flags ...string) *Server {
	t.Helper()
	s := NewServer(t, binary, name, flags...)
	s.NoCluster = true
	return s
}

// Members of etcd and of Quorate meet at an etcd or a Quorate: whoever keeps the places, whoever comes, the same is agreed
// on, and who comes too late hears the same.
func TestDiscoveryInAV3Store(t *testing.T) {
	t.Parallel()
	ours, peer := Programs(t).Server, Programs(t).Peer
	authority := NewAuthority(t, "registry")
	secured := func(binary string) *Server {
		s := NewServer(t, binary, "registry")
		own := authority.Issue("server of "+filepath.Base(binary), For(s.Endpoint()))
		s.Secure(authority.Trusting(authority.Issue("test", nil)), "--cert-file", own.CertFile, "--key-file", own.KeyFile,
			"--trusted-ca-file", authority.File, "--client-cert-auth")
		s.Start("", "new")
		return s
	}
	services := map[string]*Server{"etcd": secured(peer), "Quorate": secured(ours)}
	for _, service := range services {
		service.AwaitReady()
	}
	shown := authority.Issue("member", nil)
	certificate := []string{"--discovery-cert", shown.CertFile, "--discovery-key", shown.KeyFile}
	verified := append([]string{"--discovery-insecure-transport=false", "--discovery-cacert", authority.File}, certificate...)
	unverified := append([]string{"--discovery-insecure-skip-tls-verify"}, certificate...)
	for _, of := range []struct {
		service, members string
		size             int
		flags            []string
	}{
		{"Quorate", peer, 3, verified},
		{"etcd", ours, 3, verified},
		{"Quorate", ours, 5, unverified},
		{"etcd", ours, 1, unverified},
	} {
		t.Run(fmt.Sprintf("%d at %s", of.size, of.service), func(t *testing.T) {
			t.Parallel()
			service := services[of.service]
			flags := registry(t, Client(t, service), []string{service.Endpoint()}, "token-"+filepath.Base(of.members)+fmt.Sprint(of.size), fmt.Sprint(of.size))
			flags = append(flags, of.flags...)
			c := ClusterOf(t)
			for n := range of.size {
				s := finder(t, of.members, fmt.Sprint("d", n), flags...)
				c.Members = append(c.Members, s)
				s.Start("", "new")
			}
			c.AwaitReady()
			client := Client(t, c.Members...)
			if _, err := client.Put(within(t), "k", "v"); err != nil {
				t.Fatal(err)
			}
			if list, err := client.MemberList(within(t)); err != nil || len(list.Members) != of.size {
				t.Fatalf("%v, %v", list, err)
			}
			late := finder(t, of.members, "late", flags...)
			late.Start("", "new")
			if code := late.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(late.LogText(), "discovery: cluster is full") {
				t.Errorf("one more ended with %d", code)
			}
		})
	}
}

// A configuration file leads to the others, too: there what belongs to discovery has a map of its own.
func TestDiscoveryFromAFile(t *testing.T) {
	t.Parallel()
	service := Single(t, Programs(t).Server)
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		token := "file-" + filepath.Base(binary)
		registry(t, Client(t, service), nil, token, "2")
		c := ClusterOf(t)
		for n := range 2 {
			s := finder(t, binary, fmt.Sprint("f", n))
			text := fmt.Sprintf("name: %s\ndata-dir: %s\nlisten-client-urls: %[3]s\nadvertise-client-urls: %[3]s\n"+
				"listen-peer-urls: %[4]s\ninitial-advertise-peer-urls: %[4]s\ndiscovery-fallback: proxy\n"+
				"discovery-config:\n  token: %s\n  client:\n    endpoints: [%s]\n    dial-timeout: 3000000000\n",
				s.Name, s.DataDir, s.ClientURL, s.PeerURL, token, service.Endpoint())
			file := filepath.Join(t.TempDir(), "etcd.yaml")
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			s.AddFlags("--config-file", file)
			c.Members = append(c.Members, s)
			s.Start("", "new")
		}
		c.AwaitReady()
		if list, err := Client(t, c.Members...).MemberList(within(t)); err != nil || len(list.Members) != 2 {
			t.Errorf("%s: %v, %v", binary, list, err)
		}
	}
}

// A place is kept by three members, one of which is gone; whoever has a user's name and password may come.
func TestDiscoveryWithAUser(t *testing.T) {
	t.Parallel()
	keeper := start(t, cheap...)
	root := Client(t, keeper.Members...)
	var endpoints []string
	for _, s := range keeper.Members {
		endpoints = append(endpoints, s.ClientURL)
	}
	flags := registry(t, root, endpoints, "guarded", "1")
	gone := keeper.Followers()[0]
	users(t, keeper.Members[0], keeper.Members[1:]...)
	admin := as(t, "root", password, keeper.Members...)
	if _, err := admin.RoleGrantPermission(within(t), "a", "/_etcd/registry/guarded/", "/_etcd/registry/guarded0", clientv3.PermissionType(clientv3.PermReadWrite)); err != nil {
		t.Fatal(err)
	}
	gone.Kill()
	s := finder(t, Programs(t).Server, "m", append(flags, "--discovery-user", "a", "--discovery-password", password)...)
	s.Start("", "new")
	s.AwaitReady()
	if strings.Contains(s.LogText(), password) {
		t.Error("the password is in the log")
	}
	for _, wrong := range []struct {
		said  string
		flags []string
	}{
		{"user name is empty", nil},
		{"authentication failed, invalid user ID or password", []string{"--discovery-user", "a:wrong"}},
		{"permission denied", []string{"--discovery-user", "b:" + password}},
	} {
		refused(t, wrong.said, append(flags, wrong.flags...)...)
	}
}

// refused starts a member that cannot find the others: it says why, ends, and leaves nothing that would hinder the next try.
func refused(t *testing.T, said string, flags ...string) {
	t.Helper()
	s := finder(t, Programs(t).Server, "wrong", flags...)
	s.Start("", "new")
	if code := s.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(s.LogText(), said) {
		t.Errorf("%v: ended with %d and says nothing of %q:\n%s", flags, code, said, s.LogText())
	}
	err := filepath.WalkDir(s.DataDir, func(path string, entry os.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && entry.Name() != "lock" {
			t.Errorf("%v: %s was written", flags, path)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// What leads to no place is explained.
func TestDiscoveryThatLeadsNowhere(t *testing.T) {
	t.Parallel()
	service := Single(t, Programs(t).Server)
	client := Client(t, service)
	at := func(token, size string) []string {
		return registry(t, client, []string{service.ClientURL}, token, size)
	}
	refused(t, "discovery: size key not found", at("nosuch", "")...)
	refused(t, "discovery: size key is bad", at("bad", "many")...)
	refused(t, "both --discovery-token and --discovery-endpoints must be set", "--discovery-token", "x")
	refused(t, "multiple discovery or bootstrap flags are set", append(at("x", "1"), "--initial-cluster", "a=http://127.0.0.1:1")...)
	refused(t, "no such file or directory", append(at("x", "1"), "--discovery-cacert", "/nosuch")...)
	encrypted := []string{"--discovery-token", "x", "--discovery-endpoints", "https://" + service.Endpoint()}
	refused(t, "no connection to the discovery service", encrypted...)
}
