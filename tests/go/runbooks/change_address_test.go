package runbooks

import (
	"context"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// readdress gives a member new addresses and certificates for its next start. Its data directory stays.
func (s *site) readdress(number int) *Server {
	old := s.members[number]
	moved := s.machine(old.Name)
	moved.DataDir = old.DataDir
	s.members[number] = moved
	return moved
}

// update is `member update` with the peer URL that m has now.
func (s *site) update(through *Server, id uint64, m *Server) {
	s.insist(through, "member update", func(ctx context.Context) error {
		_, err := pb.NewClusterClient(through.Conn()).MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: id, PeerURLs: []string{m.PeerURL}})
		return err
	})
}

// withAndWithoutTLS also compares a runbook with one CA for both ports, as kubeadm and Talos have it.
func withAndWithoutTLS(t *testing.T, name string, runbook func(*site)) {
	compare(t, name+"/no TLS", achieved, runbook)
	compare(t, name+"/one CA", achieved, func(s *site) {
		s.ca = NewAuthority(s.t, "both ports")
		runbook(s)
	})
}

func TestChangeAnAddress(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, "update twice, then restart", func(s *site) {
		first := s.bootstrap(3)
		old := s.members[2]
		id, moved := s.idOf(old), s.readdress(2)
		s.update(first, id, moved)
		s.update(first, id, moved)
		s.stop(syscall.SIGTERM, old)
		s.start(moved)
		s.serves(s.written)
	})

	withAndWithoutTLS(t, "restart, then update through the moved member", func(s *site) {
		s.bootstrap(3)
		id := s.idOf(s.members[2])
		s.stop(syscall.SIGTERM, s.members[2])
		moved := s.readdress(2)
		s.start(moved)
		s.update(moved, id, moved)
		s.serves(s.written)
	})

	withAndWithoutTLS(t, "two members restart, then update", func(s *site) {
		first := s.bootstrap(3)
		ids := []uint64{s.idOf(s.members[1]), s.idOf(s.members[2])}
		s.stop(syscall.SIGKILL, s.members[1:]...)
		s.start(s.readdress(1), s.readdress(2))

		// The member that stayed has a quorum only if it accepts one of the others.
		s.write()
		for number, id := range ids {
			s.update(first, id, s.members[1+number])
		}
		s.serves(s.written)
	})

	withAndWithoutTLS(t, "a single node", func(s *site) {
		old := s.bootstrap(1)
		id := s.idOf(old)
		s.stop(syscall.SIGTERM, old)
		moved := s.readdress(0)
		s.start(moved)
		s.update(moved, id, moved)
		s.serves(s.written)
	})
}

// The new process finds the data directory in use. It may wait or exit, and the old process must not suffer from it.
func TestChangeAnAddressWhileTheOldProcessRuns(t *testing.T) {
	t.Parallel()
	for name, signal := range map[string]syscall.Signal{"SIGTERM": syscall.SIGTERM, "SIGKILL": syscall.SIGKILL} {
		compare(t, name, achieved, func(s *site) {
			old := s.bootstrap(1)
			moved := s.readdress(0)
			s.start(moved)
			// etcd says that it waits only after ten seconds.
			moved.AwaitLog("starting an etcd server")
			if IsQuorate(s.t, s.server) && !moved.Logs("another process") {
				s.ends(harmful, "as the new process does not notice the old one")
			}

			s.insist(old, "a write", func(context.Context) error { return s.put(old) })
			s.stop(signal, old)

			// A supervisor starts the new process again if it has given up.
			Within(ReadyLimit, func() error {
				if moved.Ended() {
					s.start(moved)
					return nil
				}
				return moved.Healthy()
			})
			s.serves(s.written)
		})
	}
}
