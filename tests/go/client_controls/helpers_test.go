// Package clientcontrols finds clients, limits them, and reads who wrote what, as the person on call does.
package clientcontrols

import (
	"context"
	"encoding/json"
	"net"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	. "quorate/tests/harness"
)

// desk runs `quorate ctl` against one member.
type desk struct {
	t      *testing.T
	server *Server
	flags  []string
}

func single(t *testing.T, flags ...string) *desk {
	t.Parallel()
	return &desk{t: t, server: Single(t, Programs(t).Server, append(flags, "--bcrypt-cost=4")...)}
}

func (d *desk) try(line ...string) (string, int) {
	command := exec.Command(Programs(d.t).Control)
	command.Args = append(append([]string{"quorate", "ctl", "--endpoints", d.server.ClientURL}, d.flags...), line...)
	out, _ := command.CombinedOutput()
	return string(out), command.ProcessState.ExitCode()
}

// run runs a command that must succeed, and whose output must match the patterns.
func (d *desk) run(line string, patterns ...string) string {
	d.t.Helper()
	return d.ends(0, line, patterns...)
}

func (d *desk) ends(code int, line string, patterns ...string) string {
	d.t.Helper()
	out, ended := d.try(strings.Fields(line)...)
	if missing := unmatched(out, patterns); ended != code || missing != "" {
		d.t.Fatalf("%s ended with %d, and should have matched %q:\n%s", line, ended, missing, out)
	}
	return out
}

// await repeats a command until its output matches the patterns.
func (d *desk) await(line string, patterns ...string) {
	d.t.Helper()
	Eventually(d.t, ReadyLimit, line, func() error {
		out, _ := d.try(strings.Fields(line)...)
		if missing := unmatched(out, patterns); missing != "" {
			return Wanted("%q in\n%s", missing, out)
		}
		return nil
	})
}

func unmatched(text string, patterns []string) string {
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(text) {
			return pattern
		}
	}
	return ""
}

func (d *desk) json(line string, into any) {
	d.t.Helper()
	Must(d.t, json.Unmarshal([]byte(d.run(line+" -w json")), into))
}

// addUsers enables authentication, and makes the desk root. Each user has the password "pw-NAME", and may use the keys below "app/".
func (d *desk) addUsers(names ...string) {
	d.t.Helper()
	lines := []string{"user add root:pw-root", "user grant-role root root", "role add app", "role grant-permission app readwrite app/ --prefix"}
	for _, name := range names {
		lines = append(lines, "user add "+name+":pw-"+name, "user grant-role "+name+" app")
	}
	for _, line := range append(lines, "auth enable") {
		d.run(line)
	}
	d.flags = []string{"--user=root:pw-root"}
}

func (d *desk) as(user string) *desk {
	return &desk{d.t, d.server, []string{"--user=" + user + ":pw-" + user}}
}

// connect opens etcd's client from a loopback address of its own.
func connect(t *testing.T, server *Server, user, ip string) *clientv3.Client {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return dialer.DialContext(ctx, "tcp", address)
	}
	config := clientv3.Config{
		Endpoints: []string{server.ClientURL}, DialTimeout: ReadyLimit, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	}
	if user != "" {
		config.Username, config.Password = user, "pw-"+user
	}
	client, err := clientv3.New(config)
	Must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func within(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

func put(t *testing.T, client *clientv3.Client, key, value string, options ...clientv3.OpOption) int64 {
	t.Helper()
	reply, err := client.Put(within(t, ReadyLimit), key, value, options...)
	Must(t, err)
	return reply.Header.Revision
}

func watch(t *testing.T, client *clientv3.Client, prefix string) clientv3.WatchChan {
	t.Helper()
	events := client.Watch(within(t, ReadyLimit), prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if !(<-events).Created {
		t.Fatal("the watcher was not created")
	}
	return events
}
