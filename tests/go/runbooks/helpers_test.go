package runbooks

import (
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// attemptLimit bounds a request that may get no answer, and is then given up or repeated.
const attemptLimit = 3 * time.Second

// data is keys and their values.
type data map[string]string

// site is the machines on which one program follows a runbook. Each member has a home directory, in which `data` is its data directory.
type site struct {
	t               *testing.T
	server, utility string
	members         []*Server
	// hasWALDir gives each member the directory `wal` in its home as --wal-dir.
	hasWALDir bool
	// ca signs the certificates of both ports; nil: no TLS.
	ca *Authority
	// patience is how long the operator repeats a request.
	patience time.Duration

	// backup is the path of the snapshot file.
	backup string
	// written holds the acknowledged writes, and unanswered the failed ones, which may have taken effect.
	written, unanswered data
	// attempts counts the writes, so that each has a key of its own.
	attempts int

	outcome outcome
	reason  string
}

func newSite(t *testing.T, server, utility string) *site {
	// Where etcd is stuck, the test waits for all of the patience. If that is too little, only the comparison gets weaker.
	patience := ReadyLimit
	if !IsQuorate(t, server) {
		patience = ByTier(15*time.Second, ReadyLimit)
	}
	backup := filepath.Join(t.TempDir(), "backup.db")
	return &site{t: t, server: server, utility: utility, patience: patience, backup: backup, written: data{}, unanswered: data{}}
}

func home(m *Server) string { return filepath.Dir(m.DataDir) }

// machine prepares a member with new addresses. Like kubeadm, it leaves the cluster token at its default, which is no secret.
func (s *site) machine(name string) *Server {
	m := NewServer(s.t, s.server, name, "--initial-cluster-token=etcd-cluster")
	if s.hasWALDir {
		m.AddFlags("--wal-dir", filepath.Join(home(m), "wal"))
	}
	if s.ca == nil {
		return m
	}

	// Connections between loopback addresses come from 127.0.0.1.
	own := s.ca.Issue(m.Endpoint(), func(template *x509.Certificate) {
		For(m.Endpoint(), strings.TrimPrefix(m.PeerURL, "http://"), "127.0.0.1")(template)
		template.Subject.CommonName = name
	})
	m.Secure(s.ca.Trusting(s.ca.Issue("client", nil)),
		"--cert-file", own.CertFile, "--key-file", own.KeyFile, "--trusted-ca-file", s.ca.File, "--client-cert-auth")
	m.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-trusted-ca-file", s.ca.File, "--peer-client-cert-auth")
	return m
}

// bootstrap starts a new cluster with some keys, and returns its first member.
func (s *site) bootstrap(size int) *Server {
	for number := range size {
		s.members = append(s.members, s.machine(fmt.Sprint("m", number)))
	}
	s.start(s.members...)
	ClusterOf(s.t, s.members...).AwaitReady()
	s.write()
	return s.members[0]
}

// bootstrapWithEtcd starts a single-node cluster with real etcd, and then the site's program in its place.
func (s *site) bootstrapWithEtcd() *Server {
	own := s.server
	s.server = Programs(s.t).Peer
	m := s.bootstrap(1)
	s.stop(syscall.SIGTERM, m)

	// A debug build on a busy machine takes long to read etcd's preallocated log.
	s.server, s.patience = own, 2*ReadyLimit
	m.Install(own)
	s.start(m)
	s.serves(s.written)
	return m
}

func (s *site) initialCluster() string {
	var parts []string
	for _, m := range s.members {
		parts = append(parts, m.Name+"="+m.PeerURL)
	}
	return strings.Join(parts, ",")
}

// start keeps the state `new`, as a unit file or a static pod does after the first start.
func (s *site) start(members ...*Server) {
	for _, m := range members {
		m.Start(s.initialCluster(), "new")
	}
}

// stop ignores the exit codes, which differ between the programs by design.
func (s *site) stop(signal syscall.Signal, members ...*Server) {
	for _, m := range members {
		m.CloseConn()
		m.Signal(signal)
	}
	for _, m := range members {
		m.AwaitExit(ReadyLimit)
	}
}

// shell runs commands in the home of each member. The command `restore` restores the backup for that member.
func (s *site) shell(commands string, members ...*Server) {
	const restore = `restore() { "$UTILITY" snapshot restore "$BACKUP" $IDENTITY "$@"; }; `
	for _, m := range members {
		identity := fmt.Sprintf("--name=%s --initial-advertise-peer-urls=%s --initial-cluster=%s --initial-cluster-token=restored",
			m.Name, m.PeerURL, s.initialCluster())
		command := exec.CommandContext(s.t.Context(), "sh", "-ec", restore+commands)
		command.Dir = home(m)
		command.Env = append(os.Environ(), "UTILITY="+s.utility, "BACKUP="+s.backup, "IDENTITY="+identity)
		if said, err := command.CombinedOutput(); err != nil {
			s.ends(stuck, "at `%s`: %s", commands, lastLine(string(said)))
		}
	}
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndex(text, "\n")+1:]
}

// insist repeats a request to a member until it succeeds, as an operator does during an election.
func (s *site) insist(m *Server, what string, request func(context.Context) error) {
	var err error
	Within(s.patience, func() error {
		ctx, cancel := context.WithTimeout(s.t.Context(), attemptLimit)
		defer cancel()
		if err = request(ctx); err == nil || m.Ended() {
			return nil
		}
		// A new connection does not wait for gRPC's backoff.
		m.CloseConn()
		return err
	})
	if err != nil && m.Ended() {
		s.ends(stuck, "as %s has exited: %s", m.Name, lastLine(m.LogText()))
	} else if err != nil {
		s.ends(stuck, "at %s through %s: %v", what, m.Name, err)
	}
}

// put tries once to write a key that the site has never had.
func (s *site) put(m *Server) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), attemptLimit)
	defer cancel()
	s.attempts++
	key, value := fmt.Sprint("key/", s.attempts), fmt.Sprint("secret ", s.attempts)
	if _, err := pb.NewKVClient(m.Conn()).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)}); err != nil {
		s.unanswered[key] = value
		return err
	}
	s.written[key] = value
	return nil
}

// write adds some keys through the first member.
func (s *site) write() {
	for range 3 {
		s.insist(s.members[0], "a write", func(context.Context) error { return s.put(s.members[0]) })
	}
}

// defragment is a nightly job that falls into the runbook, and makes the member write new files. The member may refuse it.
func (s *site) defragment(m *Server) {
	ctx, cancel := context.WithTimeout(s.t.Context(), attemptLimit)
	defer cancel()
	pb.NewMaintenanceClient(m.Conn()).Defragment(ctx, &pb.DefragmentRequest{})
}

// save takes the backup and returns its data. Then it writes keys that a restore must remove.
func (s *site) save() data {
	command := exec.CommandContext(s.t.Context(), Programs(s.t).PeerControl, "--endpoints", s.members[0].ClientURL, "snapshot", "save", s.backup)
	if said, err := command.CombinedOutput(); err != nil {
		s.t.Fatalf("no backup: %s", said)
	}
	saved := maps.Clone(s.written)
	s.write()
	return saved
}

// holds ends the runbook unless each of the members answers a linearizable read with exactly this data.
func (s *site) holds(want data, members ...*Server) {
	for _, m := range members {
		var reply *pb.RangeResponse
		s.insist(m, "a read", func(ctx context.Context) (err error) {
			reply, err = pb.NewKVClient(m.Conn()).Range(ctx, &pb.RangeRequest{Key: []byte("key/"), RangeEnd: []byte("key0")})
			return err
		})

		got := data{}
		for _, pair := range reply.Kvs {
			if _, isOpen := s.unanswered[string(pair.Key)]; !isOpen {
				got[string(pair.Key)] = string(pair.Value)
			}
		}
		if !maps.Equal(got, want) {
			s.ends(harmful, "as %s serves other data: %d keys, where %d are right", m.Name, len(got), len(want))
		}
	}
}

// serves ends the runbook unless all members hold this data and take writes.
func (s *site) serves(want data) {
	s.holds(want, s.members...)
	for _, m := range s.members {
		s.insist(m, "a write", func(ctx context.Context) error {
			_, err := pb.NewKVClient(m.Conn()).Put(ctx, &pb.PutRequest{Key: []byte("probe")})
			return err
		})
	}
}

// idOf asks the first member for the id of a member.
func (s *site) idOf(m *Server) (id uint64) {
	s.insist(s.members[0], "member list", func(ctx context.Context) error {
		reply, err := pb.NewClusterClient(s.members[0].Conn()).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		for _, listed := range reply.GetMembers() {
			if listed.Name == m.Name {
				id = listed.ID
				return nil
			}
		}
		return Wanted("%s is not listed: %v", m.Name, err)
	})
	return id
}
