package services

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	. "quorate/tests/harness"
)

// lookUp returns the sorted data of the answers, or the code of an error. A truncated answer ends in "...".
func lookUp(network, address, name string, kind uint16) string {
	client := dns.Client{Net: network, Timeout: CallLimit}
	reply, _, err := client.Exchange(new(dns.Msg).SetQuestion(name+".", kind), address)
	if err != nil {
		return err.Error()
	}
	if reply.Rcode != dns.RcodeSuccess {
		return dns.RcodeToString[reply.Rcode]
	}
	var data []string
	for _, record := range reply.Answer {
		data = append(data, strings.TrimPrefix(record.String(), record.Header().String()))
	}
	slices.Sort(data)
	if reply.Truncated {
		data = append(data, "...")
	}
	return strings.Join(data, ", ")
}

func awaitAnswer(t *testing.T, address, name string, kind uint16, expected string) {
	t.Helper()
	for _, network := range []string{"udp", "tcp"} {
		Eventually(t, ReadyLimit, name+" = "+expected, func() error {
			if got := lookUp(network, address, name, kind); got != expected {
				return Wanted("%s: %s", network, got)
			}
			return nil
		})
	}
}

func instance(address string) string { return fmt.Sprintf(`{"Addr":%q}`, address) }

const web = "web.quorate.internal"

func TestNamesFollowTheKeys(t *testing.T) {
	address := Address(t)
	s := newScene(t, "--quorate-dns-listen="+address)
	awaitAnswer(t, address, web, dns.TypeA, "NXDOMAIN")

	p := s.start("register", "services/web", "Host-7", "10.0.0.7:80")
	s.put("services/web/b", `{"host":"fd00::8","port":81}`, "services/web/junk", "junk", "services2/web/c", instance("10.0.0.9:80"))
	awaitAnswer(t, address, "WEB.Quorate.internal", dns.TypeA, "10.0.0.7")
	awaitAnswer(t, address, web, dns.TypeAAAA, "fd00::8")
	awaitAnswer(t, address, web, dns.TypeSRV, "10 100 80 host-7."+web+"., 10 100 81 b."+web+".")
	awaitAnswer(t, address, "host-7."+web, dns.TypeAAAA, "")
	awaitAnswer(t, address, "example.com", dns.TypeA, "REFUSED")
	s.server.AwaitLog("a key is not published in DNS")
	if _, page := Page(t, s.server.ClientURL+"/metrics"); !strings.Contains(page, "\nquorate_dns_keys 2\n") {
		t.Error("the metrics do not count two keys")
	}

	p.kill()
	s.delete("services/web/H")
	awaitAnswer(t, address, web, dns.TypeA, "")
	s.delete("services/")
	awaitAnswer(t, address, web, dns.TypeA, "NXDOMAIN")
}

// A client takes a datagram only from the address that it has asked.
func TestAWildcardAnswersFromTheAskedAddress(t *testing.T) {
	free, err := net.Listen("tcp", ":0")
	Must(t, err)
	_, port, _ := net.SplitHostPort(free.Addr().String())
	free.Close()
	s := newScene(t, "--quorate-dns-listen=0.0.0.0:"+port, "--quorate-dns-zone=example.com.", "--quorate-dns-prefix=/skydns")
	s.put("/skydns/com/example/db/x1", `{"host":"10.0.0.1"}`)
	for _, host := range []string{"127.0.0.1", "127.1.2.3"} {
		awaitAnswer(t, host+":"+port, "db.example.com", dns.TypeA, "10.0.0.1")
	}
}

func TestAMemberAnswersWithoutAQuorumAndAfterARestart(t *testing.T) {
	t.Parallel()
	addresses := map[*Server]string{}
	c := StartClusterOf(t, Programs(t).Server, 3, func(member *Server) {
		addresses[member] = Address(t)
		member.AddFlags("--quorate-dns-listen=" + addresses[member])
	})
	_, err := Client(t, c.Members...).Put(t.Context(), "services/web/a", instance("10.0.0.1:80"))
	Must(t, err)
	for _, address := range addresses {
		awaitAnswer(t, address, web, dns.TypeA, "10.0.0.1")
	}

	// The second write makes the member's log say that the first one is committed.
	last := c.Members[0]
	for range 2 {
		_, err = Client(t, last).Put(t.Context(), "other", "")
		Must(t, err)
	}
	c.Members[1].Kill()
	c.Members[2].Kill()
	awaitAnswer(t, addresses[last], web, dns.TypeA, "10.0.0.1")
	// Some clients discard the IPv4 addresses if this query fails.
	awaitAnswer(t, addresses[last], web, dns.TypeAAAA, "")

	last.Kill()
	c.Start(last)
	Eventually(t, ReadyLimit, "an answer", func() error {
		got := lookUp("udp", addresses[last], web, dns.TypeA)
		if got == "NXDOMAIN" {
			t.Fatal("a member that starts denies a name")
		} else if got != "10.0.0.1" {
			return Wanted("%s", got)
		}
		return nil
	})
}

// startWithDNS starts three members, and returns the addresses of their DNS servers.
func startWithDNS(t *testing.T) (*Cluster, map[*Server]string) {
	addresses := map[*Server]string{}
	c := StartClusterOf(t, Programs(t).Server, 3, func(member *Server) {
		addresses[member] = Address(t)
		member.AddFlags("--quorate-dns-listen=" + addresses[member])
	})
	for _, address := range addresses {
		awaitAnswer(t, address, web, dns.TypeA, "NXDOMAIN")
	}
	return c, addresses
}

func TestAMemberThatIsCutOffDeniesNothing(t *testing.T) {
	t.Parallel()
	c, addresses := startWithDNS(t)
	leader, followers := c.Leader(), c.Followers()
	_, err := Client(t, leader).Put(t.Context(), "services/web/a", instance("10.0.0.1:80"))
	Must(t, err)
	awaitAnswer(t, addresses[leader], web, dns.TypeTXT, "")

	// The first query arrives while the leader still believes that it leads.
	for _, s := range followers {
		s.Pause()
	}
	for _, network := range []string{"udp", "tcp"} {
		for name, kind := range map[string]uint16{"api.quorate.internal": dns.TypeA, web: dns.TypeTXT} {
			if got := lookUp(network, addresses[leader], name, kind); got != "SERVFAIL" {
				t.Errorf("%s over %s: %q", name, network, got)
			}
		}
	}

	for _, s := range followers {
		s.Signal(syscall.SIGCONT)
	}
	awaitAnswer(t, addresses[leader], "api.quorate.internal", dns.TypeA, "NXDOMAIN")
}

func TestAMemberThatLagsDeniesNoRegisteredName(t *testing.T) {
	t.Parallel()
	c, addresses := startWithDNS(t)
	client, late := Client(t, c.Leader()), c.Followers()[0]
	for number := range 20 {
		late.Pause()
		_, err := client.Put(t.Context(), fmt.Sprint("services/", number, "/a"), instance("10.0.0.1:80"))
		Must(t, err)
		_, err = client.Put(t.Context(), "outside", "the prefix")
		Must(t, err)
		late.Signal(syscall.SIGCONT)
		if got := lookUp("udp", addresses[late], fmt.Sprint(number, ".quorate.internal"), dns.TypeA); got != "10.0.0.1" && got != "SERVFAIL" {
			t.Errorf("service %d: %q", number, got)
		}
	}
	awaitAnswer(t, addresses[late], web, dns.TypeA, "NXDOMAIN")
}

func TestAWithdrawnMemberLeavesQueriesToTheOthers(t *testing.T) {
	t.Parallel()
	c, addresses := startWithDNS(t)
	s := c.Followers()[0]
	_, err := Client(t, s).Put(t.Context(), "services/web/a", instance("10.0.0.1:80"))
	Must(t, err)
	awaitAnswer(t, addresses[s], web, dns.TypeA, "10.0.0.1")

	Must(t, os.Rename(s.DataDir, s.DataDir+".aside"))
	awaitAnswer(t, addresses[s], web, dns.TypeA, "SERVFAIL")
	Must(t, os.Rename(s.DataDir+".aside", s.DataDir))
	awaitAnswer(t, addresses[s], web, dns.TypeA, "10.0.0.1")
}

func TestLargeAnswersJunkAndIdleConnections(t *testing.T) {
	address := Address(t)
	s := newScene(t, "--quorate-dns-listen="+address)
	var pairs []string
	for number := range 100 {
		pairs = append(pairs, fmt.Sprint("services/web/", number), instance(fmt.Sprintf("10.0.0.%d:80", number)))
	}
	s.put(pairs...)
	awaitAnswer(t, address, "99."+web, dns.TypeA, "10.0.0.99")

	random := rand.NewChaCha8([32]byte{})
	junk, err := net.Dial("udp", address)
	Must(t, err)
	defer junk.Close()
	for size := range 3_000 {
		datagram := make([]byte, size)
		random.Read(datagram)
		junk.Write(datagram)
	}
	for range 300 {
		idle, err := net.Dial("tcp", address)
		Must(t, err)
		defer idle.Close()
		idle.Write([]byte{0, 50, 1})
	}
	awaitAnswer(t, address, "7."+web, dns.TypeA, "10.0.0.7")

	if got := lookUp("udp", address, web, dns.TypeA); strings.Count(got, "10.0.0.") != 29 || !strings.HasSuffix(got, "...") {
		t.Errorf("over UDP: %s", got)
	}
	if got := lookUp("tcp", address, web, dns.TypeSRV); strings.Count(got, web) != 100 || strings.HasSuffix(got, "...") {
		t.Errorf("over TCP: %s", got)
	}
}

func TestWrongSettingsEndTheStart(t *testing.T) {
	t.Parallel()
	taken, err := net.ListenPacket("udp", Address(t))
	Must(t, err)
	defer taken.Close()
	for flag, text := range map[string]string{
		"--quorate-dns-listen=53": "is not HOST:PORT", "--quorate-dns-zone=a..b": "is no domain name", "--quorate-dns-prefix=": "is empty",
		"--quorate-dns-listen=" + taken.LocalAddr().String(): "address already in use",
	} {
		server := NewServer(t, Programs(t).Server, "m0", flag)
		server.Start("m0="+server.PeerURL, "new")
		if code := server.AwaitExit(ReadyLimit); code == 0 || !strings.Contains(strings.ToLower(server.LogText()), strings.ToLower(text)) {
			t.Errorf("%s: exit code %d", flag, code)
		}
	}
}

func TestAHostNameComesWithItsAddress(t *testing.T) {
	address := Address(t)
	s := newScene(t, "--quorate-dns-listen="+address)
	s.put("services/web/a", instance("localhost:80"))
	awaitAnswer(t, address, web, dns.TypeA, "127.0.0.1, localhost.")
	s.put("services/web/b", instance("10.0.0.2:80"))
	awaitAnswer(t, address, web, dns.TypeA, "10.0.0.2, 127.0.0.1")
}

func TestAMemberWithABoundOnTheAgeFailsWithoutAQuorum(t *testing.T) {
	t.Parallel()
	addresses := map[*Server]string{}
	c := StartClusterOf(t, Programs(t).Server, 2, func(member *Server) {
		addresses[member] = Address(t)
		member.AddFlags("--quorate-dns-listen="+addresses[member], "--quorate-dns-max-age=2s")
	})
	address, other := addresses[c.Members[0]], c.Members[1]
	awaitAnswer(t, address, web, dns.TypeA, "NXDOMAIN")
	_, err := Client(t, other).Put(t.Context(), "services/web/a", instance("10.0.0.1:80"))
	Must(t, err)
	awaitAnswer(t, address, web, dns.TypeA, "10.0.0.1")
	other.Kill()
	awaitAnswer(t, address, web, dns.TypeA, "SERVFAIL")
	c.Start(other)
	awaitAnswer(t, address, web, dns.TypeA, "10.0.0.1")
}
