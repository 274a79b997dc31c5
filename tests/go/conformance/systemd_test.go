package conformance

import (
	"net"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// Debian's unit for etcd has Type=notify. systemd kills the process as one that does not start unless it reports that it
// serves.
func TestServiceManagersAreTold(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		socket, variable := NotifySocket(t)
		cluster := StartClusterOf(t, binary, 1, func(s *Server) { s.Environment = []string{variable} })
		AwaitNotified(t, socket)
		cluster.Members[0].Kill()
	}
}

func TestServiceManagersAreToldAtAnAbstractAddress(t *testing.T) {
	t.Parallel()
	name := "@" + Address(t)
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	Must(t, err)
	defer socket.Close()
	StartClusterOf(t, Programs(t).Server, 1, func(s *Server) { s.Environment = []string{"NOTIFY_SOCKET=" + name} })
	AwaitNotified(t, socket)
}

// A member has started when it serves clients, even without a leader. Its service manager would otherwise end the last running
// member again and again.
func TestServiceManagersAreToldOfALoneSurvivor(t *testing.T) {
	t.Parallel()
	cluster := StartCluster(t, Programs(t).Server, 3)
	// It ends in order: one that was killed right after its start may not know yet that its cluster knows it, and waits for a leader.
	cluster.Members[0].Signal(syscall.SIGTERM)
	cluster.Members[0].AwaitExit(ReadyLimit)
	for _, s := range cluster.Members[1:] {
		s.Kill()
	}
	socket, variable := NotifySocket(t)
	cluster.Members[0].Environment = []string{variable}
	cluster.Start(cluster.Members[0])
	AwaitNotified(t, socket)
}
