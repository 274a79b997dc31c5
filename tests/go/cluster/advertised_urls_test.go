package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	. "quorate/tests/harness"
)

// ownMachine runs a program in a network of its own, with the address 10.9.8.7 and a default route.
var ownMachine = []string{"unshare", "--net", "sh", "-ec", `ip link set lo up; ip link add eth0 type veth peer name eth1
	ip address add 10.9.8.7/24 dev eth0; ip link set eth0 up; ip link set eth1 up; ip route add default via 10.9.8.1; exec "$@"`, "sh"}

func TestListeningEverywhereAdvertisesTheMachine(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		log := entrance(t, "ready to serve client requests", append(ownMachine, binary, "--name=m0", "--data-dir", t.TempDir(),
			"--listen-peer-urls=http://0.0.0.0:2380", "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://localhost:2379")...)
		for _, field := range []string{`"initial-advertise-peer-urls":\[?"http://10.9.8.7:2380"`, `"advertise-client-urls":\[?"http://10.9.8.7:2379"`} {
			if !regexp.MustCompile(field).MatchString(log.Text()) {
				t.Errorf("no %s in the log", field)
			}
		}
	})
}

func TestEqualPeerURLsMayBeWrittenDifferently(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		utility := Programs(t).PeerUtility
		if IsQuorate(t, binary) {
			utility = Programs(t).Utility
		}
		hosts := filepath.Join(t.TempDir(), "hosts")
		Must(t, os.WriteFile(hosts, []byte("127.0.0.1 member.test\n"), 0o600))
		withHosts := []string{"unshare", "--mount", "sh", "-ec", `mount --bind "$0" /etc/hosts; exec "$@"`, hosts}
		for advertised, listed := range map[string]string{"[fd00:0::1]": "[FD00::1]", "member.test": "127.0.0.1"} {
			// A cluster of one member never connects to its peer URL.
			flags := []string{"--name=m0", "--initial-advertise-peer-urls=http://" + advertised + ":2380", "--initial-cluster=m0=http://" + listed + ":2380"}
			s, file := NewServer(t, binary, "m0", flags...), filepath.Join(t.TempDir(), "db")
			s.Wrapper = withHosts
			s.Start("", "new")
			s.AwaitReady()
			Must(t, exec.Command(Programs(t).PeerControl, "--endpoints", s.Endpoint(), "snapshot", "save", file).Run())
			line := slices.Concat(withHosts, []string{utility, "snapshot", "restore", file, "--data-dir", t.TempDir()}, flags)
			if said, err := exec.Command(line[0], line[1:]...).CombinedOutput(); err != nil {
				t.Errorf("%v: %s", flags, said)
			}
		}
	})
}

// A member moves while another one is away, and leads. The other one knows only the old address. A connection names the address
// of its sender, which is tried as well: without it the returning member could not answer its leader, and would serve no
// client.
func TestAMemberThatMovedIsFoundAgain(t *testing.T) {
	t.Parallel()
	// Who leads goes on leading meanwhile.
	c := start(t, "--election-timeout=10000")
	leader, moved, away := c.Leader(), c.Followers()[0], c.Followers()[1]
	status, err := moved.Status()
	if err != nil {
		t.Fatal(err)
	}
	away.Kill()
	moved.PeerURL = "http://" + Address(t)
	client := Client(t, leader)
	if _, err := client.MemberUpdate(within(t), status.Header.MemberId, []string{moved.PeerURL}); err != nil {
		t.Fatal(err)
	}
	moved.Kill()
	moved.Start(initial(c.Members...), "existing")
	moved.AwaitReady()
	Eventually(t, ReadyLimit, "the change of leader", func() error {
		_, err := client.MoveLeader(within(t), status.Header.MemberId)
		return err
	})
	away.Start(initial(c.Members...), "existing")
	away.AwaitReady()
	if now, err := away.Status(); err != nil || now.Leader != status.Header.MemberId {
		t.Errorf("another one leads: %v, %v", now, err)
	}
}

func TestAMemberOnPortZeroAdvertisesThePortThatItGot(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const anyPort = "http://127.0.0.1:0"
	s := NewServer(t, Programs(t).Server, "m0", "--listen-client-urls="+anyPort, "--advertise-client-urls="+anyPort)
	s.Start("", "new")
	s.AwaitLog("serving client traffic insecurely; this is strongly discouraged!")
	s.ClientURL = "http://" + regexp.MustCompile(`serving client traffic.*(127\.0\.0\.1:\d+)`).FindStringSubmatch(s.LogText())[1]

	list, err := Client(t, s).MemberList(within(t))
	Must(t, err)
	if got := list.Members[0].ClientURLs; !slices.Equal(got, []string{s.ClientURL}) {
		t.Errorf("the member list has %v, and not %s", got, s.ClientURL)
	}
}
