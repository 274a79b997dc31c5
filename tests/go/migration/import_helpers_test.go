package migration

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// importer is a running `quorate ctl import`.
type importer struct {
	t       *testing.T
	command *exec.Cmd
	words   io.Writer
	said    *Log
	ended   chan struct{}
}

// startImport imports from the endpoints. The flags describe the new member.
func startImport(t *testing.T, endpoints string, flags ...string) *importer {
	t.Helper()
	link := filepath.Join(t.TempDir(), "quorate")
	Must(t, os.Symlink(Programs(t).Control, link))
	command := exec.Command(link, append([]string{"ctl", "--endpoints", endpoints, "import"}, flags...)...)
	words, err := command.StdinPipe()
	Must(t, err)
	i := &importer{t, command, words, &Log{}, make(chan struct{})}
	command.Stdout, command.Stderr = i.said, i.said

	Must(t, command.Start())
	go func() {
		command.Wait()
		close(i.ended)
	}()
	t.Cleanup(func() {
		command.Process.Kill()
		<-i.ended
	})
	return i
}

// await waits until the importer has said this.
func (i *importer) await(text string) *importer {
	i.t.Helper()
	Eventually(i.t, ReadyLimit, "the importer's words", func() error {
		if !strings.Contains(i.said.Text(), text) {
			return Wanted("%q in %q", text, i.said.Text())
		}
		return nil
	})
	return i
}

func (i *importer) following() *importer {
	i.t.Helper()
	return i.await("and following")
}

// ends waits until the importer has said this and has ended with the code.
func (i *importer) ends(code int, text string) {
	i.t.Helper()
	i.await(text)
	<-i.ended
	if got := i.command.ProcessState.ExitCode(); got != code {
		i.t.Fatalf("the importer ended with %d, not %d: %s", got, code, i.said.Text())
	}
}

func (i *importer) cutOver() {
	i.t.Helper()
	fmt.Fprintln(i.words, "cut over")
	i.ends(0, "Cut over at revision")
}

// newMembers prepares a cluster of three, and returns its --initial-cluster.
func newMembers(t *testing.T) ([]*Server, string) {
	var members []*Server
	var initial []string
	for number := range 3 {
		member := NewServer(t, Programs(t).Server, fmt.Sprint("m", number))
		members, initial = append(members, member), append(initial, member.Name+"="+member.PeerURL)
	}
	return members, strings.Join(initial, ",")
}

// memberFlags describe one member of a new cluster.
func memberFlags(s *Server, initial string) []string {
	return append(RestoreFlags(s), "--initial-cluster", initial)
}

func grant(t *testing.T, s *Server, id, ttl int64) {
	t.Helper()
	_, ctx := Connect(t, s)
	_, err := pb.NewLeaseClient(s.Conn()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
	Must(t, err)
}

// hashOf is what `endpoint hashkv` shows in every release of etcd.
func hashOf(t *testing.T, s *Server) string {
	t.Helper()
	c, ctx := Connect(t, s)
	reply, err := c.HashKV(ctx, s.ClientURL, 0)
	Must(t, err)
	return fmt.Sprint(reply.Hash, " at ", reply.Header.Revision, ", compacted at ", reply.CompactRevision)
}

// addRoot adds the user root with the password "secret".
func addRoot(t *testing.T, s *Server) {
	t.Helper()
	c, ctx := Connect(t, s)
	_, err := c.UserAdd(ctx, "root", "secret")
	Must(t, err)
	_, err = c.RoleAdd(ctx, "root")
	Must(t, err)
	_, err = c.UserGrantRole(ctx, "root", "root")
	Must(t, err)
}

func enableAuth(t *testing.T, s *Server) {
	t.Helper()
	c, ctx := Connect(t, s)
	_, err := c.AuthEnable(ctx)
	Must(t, err)
}

func asRoot(t *testing.T, s *Server) (*clientv3.Client, context.Context) {
	t.Helper()
	_, ctx := Connect(t, s)
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{s.ClientURL}, Username: "root", Password: "secret", Context: ctx})
	Must(t, err)
	t.Cleanup(func() { c.Close() })
	return c, ctx
}

// grpcRelay passes gRPC on to a server, and no pages. It cuts the first `cuts` connections that have carried cutBytes to the client.
func grpcRelay(t *testing.T, s *Server, cuts int32, cutBytes int64) string {
	listener, err := net.Listen("tcp", Address(t))
	Must(t, err)
	t.Cleanup(func() { listener.Close() })
	var made atomic.Int32

	pass := func(near net.Conn) {
		defer near.Close()
		preface := make([]byte, 3)
		if _, err := io.ReadFull(near, preface); err != nil || string(preface) != "PRI" {
			return
		}
		far, err := net.Dial("tcp", s.Endpoint())
		if err != nil {
			return
		}
		defer far.Close()
		go io.Copy(far, io.MultiReader(bytes.NewReader(preface), near))
		if _, err := io.CopyN(near, far, cutBytes); err == nil && made.Add(1) > cuts {
			io.Copy(near, far)
		}
	}
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			go pass(near)
		}
	}()
	return "http://" + listener.Addr().String()
}
