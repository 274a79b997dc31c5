package cluster

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"

	. "quorate/tests/harness"
)

// domain is what the tests' name server knows.
const domain = "example.test."

// names is a name server with one zone, at an address of its own, and how to run a program that asks it.
type names struct {
	t       *testing.T
	address string
	records []dns.RR
	wrapper []string
}

// newNames serves a zone, each record a line of a zone file.
func newNames(t *testing.T, lines ...string) *names {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Fatal("the name server takes port 53, and programs get a resolver's configuration of their own: run this as root")
	}
	host, _, _ := net.SplitHostPort(Address(t))
	n := &names{t: t, address: net.JoinHostPort(host, "53")}
	for _, line := range lines {
		record, err := dns.NewRR(line)
		if err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		n.records = append(n.records, record)
	}
	for _, network := range []string{"udp", "tcp"} {
		listening := make(chan struct{})
		server := &dns.Server{Addr: n.address, Net: network, Handler: dns.HandlerFunc(n.answer), NotifyStartedFunc: func() { close(listening) }}
		go func() {
			if err := server.ListenAndServe(); err != nil {
				t.Errorf("the name server: %v", err)
			}
		}()
		<-listening
		t.Cleanup(func() { server.Shutdown() })
	}
	file := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, []byte("search "+domain+"\nnameserver "+host+"\noptions timeout:2\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	n.wrapper = []string{"unshare", "--mount", "--propagation", "private", "sh", "-c", `mount --bind "$0" /etc/resolv.conf && exec "$@"`, file}
	return n
}

func (n *names) answer(w dns.ResponseWriter, request *dns.Msg) {
	reply := new(dns.Msg).SetReply(request)
	reply.Authoritative, reply.Rcode = true, dns.RcodeNameError
	asked := request.Question[0]
	for _, record := range n.records {
		if !strings.EqualFold(record.Header().Name, asked.Name) {
			continue
		}
		reply.Rcode = dns.RcodeSuccess
		if record.Header().Rrtype == asked.Qtype {
			reply.Answer = append(reply.Answer, record)
		}
	}
	if _, isUDP := w.RemoteAddr().(*net.UDPAddr); isUDP {
		size := dns.MinMsgSize
		if option := request.IsEdns0(); option != nil {
			size = int(option.UDPSize())
		}
		reply.Truncate(size)
	}
	w.WriteMsg(reply)
}

// service is the record of one that listens at an address.
func service(name string, priority, weight int, target, address string) string {
	return fmt.Sprintf("%s.%s 60 IN SRV %d %d %s %s.%s", name, domain, priority, weight, port(address), target, domain)
}

func port(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// at is the record of a host's address.
func at(host, address string) string {
	ip, _, _ := net.SplitHostPort(address)
	return fmt.Sprintf("%s.%s 60 IN A %s", host, domain, ip)
}

// run gives a program's output and exit code.
func (n *names) run(line ...string) (string, int) {
	line = append(append([]string{}, n.wrapper...), line...)
	process := exec.Command(line[0], line[1:]...)
	text, _ := process.CombinedOutput()
	return string(text), process.ProcessState.ExitCode()
}

// Members find each other by the records of a domain; the answer is so long that it has to be asked for by TCP.
func TestMembersFindEachOtherByNames(t *testing.T) {
	t.Parallel()
	for of, binary := range map[string]string{"etcd": Programs(t).Peer, "Quorate": Programs(t).Server} {
		t.Run(of, func(t *testing.T) {
			t.Parallel()
			c := ClusterOf(t)
			var zone []string
			for number := range 3 {
				s := finder(t, binary, fmt.Sprint("m", number), "--discovery-srv", strings.TrimSuffix(domain, "."), "--discovery-srv-name", "x")
				host := fmt.Sprintf("m%d.%s", number, strings.Repeat(strings.Repeat("long", 10)+".", 4)+"name")
				address := strings.TrimPrefix(s.PeerURL, "http://")
				zone = append(zone, at(host, address), service("_etcd-server-x._tcp", 0, 0, host, address))
				s.AddFlags("--initial-advertise-peer-urls", fmt.Sprintf("http://%s.%s:%s", host, strings.TrimSuffix(domain, "."), port(address)))
				c.Members = append(c.Members, s)
			}
			n := newNames(t, zone...)
			for _, s := range c.Members {
				s.Wrapper = n.wrapper
				s.Start("", "new")
			}
			c.AwaitReady()
			if _, err := Client(t, c.Members...).Put(within(t), "k", "v"); err != nil {
				t.Fatal(err)
			}
			if list, err := Client(t, c.Members[0]).MemberList(within(t)); err != nil || len(list.Members) != 3 {
				t.Errorf("%v, %v", list, err)
			}
			stray := finder(t, binary, "stray", "--discovery-srv", "nosuch.test")
			stray.Wrapper = n.wrapper
			stray.Start("", "new")
			said := "error querying DNS SRV records for _etcd-server-ssl lookup _etcd-server-ssl._tcp.nosuch.test on " + n.address + ": no such host"
			if code := stray.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(stray.LogText(), said) {
				t.Errorf("without records it ended with %d:\n%s", code, stray.LogText())
			}
		})
	}
}

// Clients and proxies find the endpoints by the records of a domain: of both kinds of connections, with priorities and
// weights, also of a member that is gone.
func TestClientsFindEndpointsByNames(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Server)
	dead := Address(t)
	n := newNames(t,
		at("m", s.Endpoint()), at("dead", dead),
		service("_etcd-client._tcp", 0, 10, "dead", dead), service("_etcd-client._tcp", 1, 0, "m", s.Endpoint()),
		service("_etcd-client-alone._tcp", 0, 0, "m", s.Endpoint()),
	)
	for number, control := range []string{programs.PeerControl, programs.Control} {
		key := fmt.Sprint("by-name/", number)
		for _, where := range [][]string{{"--discovery-srv", "example.test"}, {"--discovery-srv", "example.test", "--discovery-srv-name", "alone"}} {
			if text, code := n.run(append([]string{control, "put", key, "v"}, where...)...); code != 0 || text != "OK\n" {
				t.Errorf("%s %v: %d %s", control, where, code, text)
			}
		}
		text, code := n.run(control, "get", "k", "--discovery-srv", "nosuch.test")
		if code == 0 || !strings.Contains(text, "_etcd-client-ssl._tcp.nosuch.test") {
			t.Errorf("%s says of a domain without records: %d %s", control, code, text)
		}
	}
	for _, binary := range []string{programs.Peer, programs.Server} {
		for _, proxy := range []struct{ name, ready string }{
			{"gateway", "ready to proxy client requests"}, {"grpc-proxy", "started gRPC proxy"},
		} {
			line := []string{binary, proxy.name, "start", "--discovery-srv", "example.test", "--insecure-discovery"}
			address := Address(t)
			entrance(t, proxy.ready, append(append(n.wrapper, line...), "--listen-addr", address)...)
			var text string
			Eventually(t, ReadyLimit, "an answer through "+proxy.name, func() error {
				bytes, err := exec.Command(programs.Control, "--endpoints", address, "get", "by-name/1").CombinedOutput()
				text = string(bytes)
				return err
			})
			if text != "by-name/1\nv\n" {
				t.Errorf("%v: %s", line, text)
			}
			line[4] = "nosuch.test"
			if text, code := n.run(line...); code != 1 || !strings.Contains(text, "dns lookup errors: lookup _etcd-client-ssl._tcp.nosuch.test on "+n.address+": no such host and lookup _etcd-client._tcp.nosuch.test") {
				t.Errorf("%v: %d %s", line, code, text)
			}
		}
	}
}
