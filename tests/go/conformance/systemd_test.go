package conformance

import (
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// manager is a service manager's socket, as a member's variable for it.
func manager(t *testing.T) (*net.UnixConn, string) {
	t.Helper()
	address := filepath.Join(t.TempDir(), "manager")
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: address, Net: "unixgram"})
	Must(t, err)
	t.Cleanup(func() { socket.Close() })
	return socket, "NOTIFY_SOCKET=" + address
}

// awaitTold waits until a member says that it has started.
func awaitTold(t *testing.T, socket *net.UnixConn) {
	t.Helper()
	Must(t, socket.SetReadDeadline(time.Now().Add(ReadyLimit)))
	told := make([]byte, 100)
	length, err := socket.Read(told)
	if err != nil || strings.TrimSpace(string(told[:length])) != "READY=1" {
		t.Errorf("the member says %q, %v", told[:length], err)
	}
}

// Debian's unit for etcd has Type=notify. systemd kills the process as one that does not start unless it reports that it
// serves.
func TestServiceManagersAreTold(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		socket, variable := manager(t)
		cluster := StartClusterOf(t, binary, 1, func(s *Server) { s.Environment = []string{variable} })
		awaitTold(t, socket)
		cluster.Members[0].Kill()
	}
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
	socket, variable := manager(t)
	cluster.Members[0].Environment = []string{variable}
	cluster.Start(cluster.Members[0])
	awaitTold(t, socket)
}
