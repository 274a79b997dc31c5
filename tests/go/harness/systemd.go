package harness

import (
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// NotifySocket returns a service manager's socket, and the variable that names it to a member.
func NotifySocket(t *testing.T) (*net.UnixConn, string) {
	t.Helper()
	address := filepath.Join(t.TempDir(), "manager")
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: address, Net: "unixgram"})
	Must(t, err)
	t.Cleanup(func() { _ = socket.Close() })
	return socket, "NOTIFY_SOCKET=" + address
}

// AwaitNotified waits until a member tells its service manager that it has started.
func AwaitNotified(t *testing.T, socket *net.UnixConn) {
	t.Helper()
	Must(t, socket.SetReadDeadline(time.Now().Add(ReadyLimit)))
	told := make([]byte, 100)
	length, err := socket.Read(told)
	if err != nil || strings.TrimSpace(string(told[:length])) != "READY=1" {
		t.Errorf("the member says %q, %v", told[:length], err)
	}
}
