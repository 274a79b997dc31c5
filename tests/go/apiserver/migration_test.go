package apiserver

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// gate is an address behind which another cluster may stand later.
type gate struct {
	sync.Mutex
	target string
	open   []net.Conn
}

// startGate passes connections on to a server.
func startGate(t *testing.T, target string) (*gate, string) {
	t.Helper()
	listener, err := net.Listen("tcp", Address(t))
	Must(t, err)
	t.Cleanup(func() { listener.Close() })
	g := &gate{target: target}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			g.Lock()
			server, err := net.Dial("tcp", g.target)
			if err != nil {
				client.Close()
			} else {
				g.open = append(g.open, client, server)
				go pass(client, server)
				go pass(server, client)
			}
			g.Unlock()
		}
	}()
	return g, "http://" + listener.Addr().String()
}

func pass(from, to net.Conn) {
	io.Copy(to, from)
	to.Close()
}

// lead ends all connections; the next ones go elsewhere.
func (g *gate) lead(target string) {
	g.Lock()
	defer g.Unlock()
	g.target = target
	for _, connection := range g.open {
		connection.Close()
	}
	g.open = nil
}

// lists counts how often the API server read all objects of a kind from its store into its memory.
func (k *kubernetes) lists(t *testing.T, kind string) (count string) {
	t.Helper()
	request, err := http.NewRequest("GET", k.url+"/metrics", nil)
	Must(t, err)
	request.Header.Set("Authorization", "Bearer "+token)
	reply, err := k.client.Do(request)
	Must(t, err)
	defer reply.Body.Close()
	for lines := bufio.NewScanner(reply.Body); lines.Scan(); {
		if line := lines.Text(); strings.HasPrefix(line, "apiserver_watch_cache_initializations_total") && strings.Contains(line, `"`+kind+`"`) {
			count = line
		}
	}
	if count == "" {
		t.Fatal("the API server does not tell how often it listed ", kind)
	}
	return count
}

// watchAdditions watches a collection from its current version. The returned function expects the next event.
func (k *kubernetes) watchAdditions(t *testing.T, path string) (expect func(name string)) {
	t.Helper()
	var list struct {
		Metadata struct{ ResourceVersion string }
	}
	Must(t, k.ask("GET", path, nil, &list))
	request, err := http.NewRequest("GET", k.url+path+"?watch=1&timeoutSeconds=300&resourceVersion="+list.Metadata.ResourceVersion, nil)
	Must(t, err)
	request.Header.Set("Authorization", "Bearer "+token)
	watch, err := (&http.Client{Transport: k.client.Transport}).Do(request)
	Must(t, err)
	t.Cleanup(func() { watch.Body.Close() })
	events := json.NewDecoder(watch.Body)
	return func(name string) {
		t.Helper()
		var event struct {
			Type   string
			Object struct {
				Metadata struct{ Name string }
				Message  string
			}
		}
		Must(t, events.Decode(&event))
		if event.Type != "ADDED" || event.Object.Metadata.Name != name {
			t.Fatalf("%+v, not %s", event, name)
		}
	}
}

// move imports the cluster behind a gate into a new one, and leads the gate there. It calls meanwhile while the import follows.
func move(t *testing.T, g *gate, old *Server, meanwhile func(), flags ...string) *Server {
	moved := NewServer(t, Programs(t).Server, "default")
	command := exec.Command(Programs(t).Control, append([]string{"ctl", "--endpoints", old.ClientURL, "import", "--data-dir", moved.DataDir,
		"--initial-cluster", "default=" + moved.PeerURL, "--initial-advertise-peer-urls", moved.PeerURL}, flags...)...)
	command.Args[0] = "quorate"
	words, err := command.StdinPipe()
	Must(t, err)
	told, err := command.StdoutPipe()
	Must(t, err)
	command.Stderr = os.Stderr
	Must(t, command.Start())
	t.Cleanup(func() { command.Process.Kill() })
	lines := bufio.NewScanner(told)
	if !lines.Scan() || !strings.Contains(lines.Text(), "following") {
		t.Fatal(lines.Text())
	}
	meanwhile()

	// From here on the API server reaches nobody, so it writes nothing.
	g.lead("127.0.0.1:1")
	fmt.Fprintln(words, "cut over")
	for lines.Scan() {
	}
	Must(t, command.Wait())
	moved.Start("", "new")
	moved.AwaitReady()
	g.lead(moved.Endpoint())
	return moved
}

// An API server moves from etcd to Quorate while it runs: its own clients' watches go on, and nobody has to list anything again.
func TestTheClusterBehindAnAPIServerMoves(t *testing.T) {
	programs := Programs(t)
	old := Single(t, programs.Peer)
	g, url := startGate(t, old.Endpoint())
	k := start(t, []*Server{{ClientURL: url}})
	Eventually(t, startLimit, "the default namespace", func() error { return k.ask("GET", "/api/v1/namespaces/default", nil, nil) })
	for number := range 50 {
		Must(t, k.ask("POST", maps, configMap(fmt.Sprint("before-", number), 1000), nil))
	}
	expect := k.watchAdditions(t, maps)
	listed := k.lists(t, "configmaps")
	Must(t, k.ask("POST", maps, configMap("still-in-etcd", 10), nil))
	expect("still-in-etcd")

	move(t, g, old, func() {
		Must(t, k.ask("POST", maps, configMap("while-it-follows", 10), nil))
		expect("while-it-follows")
	})
	Eventually(t, startLimit, "a write through the API server", func() error {
		return k.ask("POST", maps, configMap("in-quorate", 10), nil)
	})
	expect("in-quorate")
	if again := k.lists(t, "configmaps"); again != listed {
		t.Errorf("it had to list them again: %s, before %s", again, listed)
	}
	var all struct{ Items []object }
	Must(t, k.ask("GET", maps, nil, &all))
	if len(all.Items) < 53 {
		t.Errorf("%d objects", len(all.Items))
	}
}

// The three members behind a running API server change their program as the manual says: first one, and then the rest.
func TestTheMembersBehindAnAPIServerChangeInPlace(t *testing.T) {
	cluster := StartCluster(t, Programs(t).Peer, 3)
	k := start(t, cluster.Members)
	Eventually(t, startLimit, "the default namespace", func() error { return k.ask("GET", "/api/v1/namespaces/default", nil, nil) })
	expect := k.watchAdditions(t, maps)

	followers, leader := cluster.Followers(), cluster.Leader()
	for _, group := range [][]*Server{{followers[0]}, {followers[1], leader}} {
		for _, s := range group {
			s.Kill()
		}
		for _, s := range group {
			cluster.Change(s, syscall.SIGKILL, Programs(t).Server)
		}
		name := "after-" + group[0].Name
		Eventually(t, startLimit, "a write through the API server", func() error {
			// A write that has timed out may have been applied.
			k.ask("POST", maps, configMap(name, 10), nil)
			return k.ask("GET", maps+"/"+name, nil, nil)
		})
		expect(name)
	}
	cluster.AwaitReady()
	cluster.Equal()
}
