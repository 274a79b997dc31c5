package harness

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
)

// ReadyLimit ends a test that hangs in a start, an election or a catch-up. No test may take it for a bound on the server's speed.
const ReadyLimit = time.Minute

// Server is one member: a process, its folder, its addresses. It keeps both over Kill and Start.
type Server struct {
	Name      string
	ClientURL string
	PeerURL   string
	DataDir   string
	// PagesURL is where HTTP is served, if not at ClientURL.
	PagesURL string
	// NoCluster leaves --initial-cluster and its token out: the member finds the others in another way.
	NoCluster bool
	// WorkDir is the process's working folder; empty: the test's.
	WorkDir string
	// Wrapper is a command that runs the process in its place.
	Wrapper []string
	// Environment is added to the process's.
	Environment []string
	// TLS is how clients reach an https URL; nil for http.
	TLS *tls.Config
	// Dial reaches the member where it is; nil: on this machine.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Place runs the function that makes the process where the member shall live; nil: on this machine.
	Place func(start func())

	t       testing.TB
	binary  string
	flags   []string
	log     *Log
	command *exec.Cmd
	exited  chan struct{}
	conn    *grpc.ClientConn
}

var addresses atomic.Uint32

// Address gives host:port that nobody else uses: a loopback address of this process's own (so that no outgoing
// connection of anybody can take the port while a member is down), and a port that the kernel chose.
func Address(t testing.TB) string {
	t.Helper()
	number := addresses.Add(1)
	pid := uint32(os.Getpid())
	host := fmt.Sprintf("127.%d.%d.%d", 1+pid>>8%200, pid%256, 1+number%250)

	// A child of another test would inherit the socket, and keep the port until it has executed its program.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	listener, err := net.Listen("tcp", host+":0")
	if err != nil {
		t.Fatalf("no free address on %s: %v", host, err)
	}
	defer listener.Close()
	return listener.Addr().String()
}

// NewServer prepares a member with addresses of its own; nothing runs before Start. The extra flags come last.
func NewServer(t testing.TB, binary, name string, flags ...string) *Server {
	t.Helper()
	dir, err := os.MkdirTemp("", "quorate-test-")
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{
		Name:      name,
		ClientURL: "http://" + Address(t),
		PeerURL:   "http://" + Address(t),
		DataDir:   filepath.Join(dir, "data"),
		t:         t,
		binary:    binary,
		flags:     flags,
		log:       &Log{},
	}
	t.Cleanup(func() {
		s.CloseConn()
		s.Kill()
		os.RemoveAll(dir)
		if t.Failed() {
			t.Logf("log of %s (%s):\n%s", s.Name, filepath.Base(s.binary), s.log.Tail(60))
		}
	})
	return s
}

// Secure makes clients reach the member over https, and adds flags.
func (s *Server) Secure(config *tls.Config, flags ...string) {
	s.ClientURL = "https://" + s.Endpoint()
	s.TLS = config
	s.flags = append(s.flags, flags...)
}

// SecurePeers makes members reach this one over https, and adds flags.
func (s *Server) SecurePeers(flags ...string) {
	s.PeerURL = "https://" + strings.TrimPrefix(s.PeerURL, "http://")
	s.flags = append(s.flags, flags...)
}

// HTTP asks the member's pages, over TLS if it is secure.
func (s *Server) HTTP() *http.Client {
	if s.TLS == nil && s.Dial == nil {
		return http.DefaultClient
	}
	transport := &http.Transport{TLSClientConfig: s.TLS, DisableKeepAlives: true, ForceAttemptHTTP2: true}
	if s.Dial != nil {
		transport.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) { return s.Dial(ctx, address) }
	}
	return &http.Client{Transport: transport}
}

// Start runs the process with the given cluster ("" is itself alone) and the state "new" or "existing".
func (s *Server) Start(cluster, state string) {
	s.t.Helper()
	binary, err := filepath.Abs(s.binary)
	if err != nil {
		s.t.Fatal(err)
	}
	if cluster == "" {
		cluster = s.Name + "=" + s.PeerURL
	}
	args := []string{
		"--name", s.Name, "--data-dir", s.DataDir,
		"--listen-client-urls", s.ClientURL, "--advertise-client-urls", s.ClientURL,
		"--listen-peer-urls", s.PeerURL, "--initial-advertise-peer-urls", s.PeerURL,
		"--initial-cluster-state", state,
	}
	if !s.NoCluster {
		args = append(args, "--initial-cluster", cluster, "--initial-cluster-token", "tests")
	}
	if testing.Testing() {
		// On a busy machine, a login at the default cost takes longer than the two seconds for which etcdctl waits.
		args = append(args, "--bcrypt-cost=4")
	}
	args = append(args, ownFlags(s.t, s.binary)...)
	line := append(append(append([]string{}, s.Wrapper...), binary), append(args, s.flags...)...)
	command := exec.Command(line[0], line[1:]...)
	command.Stdout, command.Stderr = s.log, s.log
	command.Dir = s.WorkDir
	command.Env = append(os.Environ(), s.Environment...)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if s.Place != nil {
		s.Place(func() { err = command.Start() })
	} else {
		err = launch(command)
	}
	if err != nil {
		s.t.Fatalf("%s does not start: %v", s.binary, err)
	}
	exited := make(chan struct{})
	go func() {
		command.Wait()
		close(exited)
	}()
	s.command, s.exited = command, exited
}

// AwaitReady waits until the member serves linearizable requests.
func (s *Server) AwaitReady() {
	s.t.Helper()
	Eventually(s.t, ReadyLimit, s.Name+" ready", func() error {
		select {
		case <-s.exited:
			s.t.Fatalf("%s ended before it was ready: %v", s.Name, s.command.ProcessState)
		default:
		}
		return s.Healthy()
	})
}

// AwaitVersions waits until the member tells the versions of its cluster and its storage: real etcd settles them up to five
// seconds after it is ready.
func (s *Server) AwaitVersions() {
	s.t.Helper()
	Eventually(s.t, ReadyLimit, "the versions of "+s.Name, func() error {
		reply, err := s.HTTP().Get(s.pages() + "/version")
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		text, err := io.ReadAll(reply.Body)
		if err == nil && !strings.Contains(string(text), `"etcdcluster":"3.7.0","storage":"3.7.0"`) {
			err = Wanted("%s", text)
		}
		return err
	})
}

// AwaitTimeMark waits until the member knows the time of its newest revision. Up to a second after a write, Quorate's leader records
// that time with a write of its own, which a test of the log or of pending writes would count.
func (s *Server) AwaitTimeMark() {
	s.t.Helper()
	if !IsQuorate(s.t, s.binary) {
		return
	}
	Eventually(s.t, ReadyLimit, "the time mark of "+s.Name, func() error {
		status, err := s.Status()
		if err != nil {
			return err
		}

		// The field 1002 asks for the time of a revision, and the answer is empty without one.
		request := &pb.StatusRequest{}
		question := protowire.AppendTag(nil, 1002, protowire.VarintType)
		request.ProtoReflect().SetUnknown(protowire.AppendVarint(question, uint64(status.Header.Revision)))
		reply, err := pb.NewMaintenanceClient(s.Conn()).Status(s.t.Context(), request)
		if err == nil && len(reply.ProtoReflect().GetUnknown()) == 0 {
			err = Wanted("the time of revision %d", status.Header.Revision)
		}
		return err
	})
}

func (s *Server) pages() string {
	if s.PagesURL != "" {
		return s.PagesURL
	}
	return s.ClientURL
}

// Install makes the member's next start run another binary.
func (s *Server) Install(binary string) { s.binary = binary }

// AddFlags adds flags, which come last.
func (s *Server) AddFlags(flags ...string) { s.flags = append(s.flags, flags...) }

// Healthy asks /health once.
func (s *Server) Healthy() error {
	ctx, cancel := context.WithTimeout(context.Background(), attemptLimit)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, s.pages()+"/health", nil)
	if err != nil {
		return err
	}
	// A name that every test's list of hosts holds.
	request.Host = "localhost"
	reply, err := s.HTTP().Do(request)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	// Go drains an unread body in the background. The next request would meanwhile open a connection that it may never use, and real
	// etcd does not end while such a connection is open.
	if _, err := io.Copy(io.Discard, reply.Body); err != nil {
		return err
	}
	if reply.StatusCode != http.StatusOK {
		return Wanted("/health gives %s", reply.Status)
	}
	return nil
}

// Kill ends the process as a power cut would (SIGKILL); it may already be gone.
func (s *Server) Kill() {
	s.Signal(syscall.SIGKILL)
	s.AwaitExit(ReadyLimit)
}

// Signal sends a signal if the process runs.
func (s *Server) Signal(signal os.Signal) {
	if s.command != nil {
		s.command.Process.Signal(signal)
	}
}

// Pause stops the process until it gets SIGCONT, and returns when each of its threads has stopped: on a busy machine some
// go on for a while, and answer what they are asked.
func (s *Server) Pause() {
	s.Signal(syscall.SIGSTOP)
	for deadline := time.Now().Add(ReadyLimit); !s.isPaused(); {
		if time.Now().After(deadline) {
			s.t.Errorf("%s still runs %s after SIGSTOP", s.Name, ReadyLimit)
			return
		}
		time.Sleep(time.Millisecond)
	}
}

func (s *Server) isPaused() bool {
	if s.command == nil {
		return true
	}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", s.command.Process.Pid))
	for _, path := range threads {
		// The state stands behind the name, which is in brackets. A thread that has ended has none.
		text, err := os.ReadFile(path)
		if _, state, found := bytes.Cut(text, []byte(") ")); err == nil && found && state[0] != 'T' {
			return false
		}
	}
	return true
}

// AwaitExit waits for the end of the process and gives its exit code (-1 by signal or if it never ran).
func (s *Server) AwaitExit(limit time.Duration) int {
	if s.command == nil {
		return -1
	}
	select {
	case <-s.exited:
		return s.command.ProcessState.ExitCode()
	case <-time.After(limit):
		s.t.Errorf("%s still runs %s after it should have ended", s.Name, limit)
		return -1
	}
}

// Endpoint is host:port of the client listener.
func (s *Server) Endpoint() string { return s.ClientURL[strings.LastIndex(s.ClientURL, "/")+1:] }

// MemoryPeak is the most memory that the process has had since it began, bytes.
func (s *Server) MemoryPeak() int { return s.memory("VmHWM") }

// Memory is what the process has now, bytes.
func (s *Server) Memory() int { return s.memory("VmRSS") }

func (s *Server) memory(field string) int {
	s.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.PID()))
	if err != nil {
		s.t.Fatal(err)
	}
	var kilobytes int
	for line := range strings.Lines(string(text)) {
		fmt.Sscanf(line, field+": %d kB", &kilobytes)
	}
	return kilobytes << 10
}

// PID is the number of the process, which has been started.
func (s *Server) PID() int { return s.command.Process.Pid }

// LogText is everything the member printed.
func (s *Server) LogText() string { return s.log.Text() }

// Conn is a plain gRPC connection: no retries and no rewriting between the test and the server.
func (s *Server) Conn() *grpc.ClientConn {
	if s.conn == nil {
		transport := insecure.NewCredentials()
		if s.TLS != nil {
			transport = credentials.NewTLS(s.TLS)
		}
		options := []grpc.DialOption{
			grpc.WithTransportCredentials(transport), grpc.WithDisableRetry(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20), grpc.MaxCallSendMsgSize(64<<20)),
		}
		if s.Dial != nil {
			options = append(options, grpc.WithContextDialer(s.Dial))
		}
		conn, err := grpc.NewClient(s.Endpoint(), options...)
		if err != nil {
			s.t.Fatal(err)
		}
		s.conn = conn
	}
	return s.conn
}

// CloseConn drops the plain connection, so that the next Conn dials anew.
func (s *Server) CloseConn() {
	if s.conn != nil {
		s.conn.Close()
		s.conn = nil
	}
}

// Client opens etcd's own client on the given members.
func Client(t testing.TB, members ...*Server) *clientv3.Client {
	t.Helper()
	config := clientv3.Config{DialTimeout: CallLimit}
	for _, member := range members {
		config.Endpoints = append(config.Endpoints, member.ClientURL)
		config.TLS = member.TLS
	}
	client, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// Log collects what a process prints; safe to read while it is written.
type Log struct {
	lock sync.Mutex
	text bytes.Buffer
}

// Write appends.
func (l *Log) Write(p []byte) (int, error) {
	l.lock.Lock()
	defer l.lock.Unlock()
	return l.text.Write(p)
}

// Text is all of it.
func (l *Log) Text() string {
	l.lock.Lock()
	defer l.lock.Unlock()
	return l.text.String()
}

// Tail is the last lines of it.
func (l *Log) Tail(lines int) string {
	all := strings.Split(strings.TrimRight(l.Text(), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// Logs reports whether the text is in the log, or comes in time. A member writes its log on a thread of its own, so a line can
// come later than the event that it tells of.
func (s *Server) Logs(text string) bool {
	return Within(ReadyLimit, func() error {
		if !strings.Contains(s.LogText(), text) {
			return Wanted("%q", text)
		}
		return nil
	}) == nil
}

// AwaitLog waits until the member has logged each of the messages, word for word.
func (s *Server) AwaitLog(messages ...string) {
	s.t.Helper()
	for _, message := range messages {
		Eventually(s.t, ReadyLimit, "the log of "+s.Name, func() error {
			if !strings.Contains(s.LogText(), `"msg":"`+message+`"`) {
				return Wanted("%q", message)
			}
			return nil
		})
	}
}
