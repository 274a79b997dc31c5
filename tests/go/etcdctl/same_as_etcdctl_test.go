package etcdctl

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"unsafe"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	. "quorate/tests/harness"
)

// onEtcd starts two members of real etcd: one for etcdctl, one for ours. What differs is then the client's.
func onEtcd(t *testing.T, flags ...string) (peer, ours *session) {
	programs := Programs(t)
	peer = &session{t: t, binary: programs.PeerControl, server: Single(t, programs.Peer, flags...), dir: t.TempDir()}
	ours = &session{t: t, binary: programs.Control, server: Single(t, programs.Peer, flags...), dir: t.TempDir()}
	peer.server.AwaitVersions()
	ours.server.AwaitVersions()
	return peer, ours
}

// sttyLines are those of the program that turns a terminal's echo off, where there is no terminal: etcdctl runs it anyway.
var sttyLines = regexp.MustCompile(`(?m)^stty: .*\n`)

// alike runs the same commands by both clients, each on its own server.
func alike(t *testing.T, peer, ours *session, commands []command) {
	t.Helper()
	for _, c := range commands {
		t.Run(strings.ReplaceAll(c.args, "/", "_"), func(t *testing.T) {
			var wait sync.WaitGroup
			var expected, got string
			wait.Go(func() { expected = peer.run(c) })
			wait.Go(func() { got = ours.run(c) })
			wait.Wait()
			expected = sttyLines.ReplaceAllString(expected, "")
			if expected != got {
				t.Errorf("etcdctl %s\n--- expected:\n%s\n--- got:\n%s", c.args, expected, got)
			}
		})
	}
}

// Our etcdctl and the real one run the same commands on real etcd. Three mistakes would change data in silence: to store an
// empty value for `put KEY` with an empty input, to take `p` in a transaction for `del`, and to send a user name that is not
// UTF-8 as another name.
func TestOurEtcdctlOnEtcd(t *testing.T) {
	t.Parallel()
	peer, ours := onEtcd(t)
	alike(t, peer, ours, append(append(common(), recent()...), refusals()...))
}

// refusals are what the client itself refuses, and what only real servers did at the time of writing.
func refusals() []command {
	commands := []command{
		{args: "completion"}, {args: "completion nonsense"}, {args: "completion bash zsh"}, {args: "check"}, {args: "check perf --help"}, {args: "check datascale --help"},
		{args: "check perf --load=nonsense"}, {args: "check perf --bogus"}, {args: "put /etcdctl-check-perf/x 1"}, {args: "check perf"}, {args: "put /etcdctl-check-datascale/x 1"},
		{args: "check datascale"}, {args: "make-mirror"}, {args: "make-mirror --help"}, {args: "make-mirror --max-txn-ops=-1 x"}, {args: "make-mirror --dest-prefix a --no-dest-prefix 127.0.0.1:1"},
		{args: "make-mirror --dest-cert /nosuch 127.0.0.1:1"}, {args: "make-mirror a b"}, {args: "--help"}, {args: "help"}, {args: "help nosuch"}, {args: "mak"}, {args: "chek perf"}, {args: "make-miror x"},
		{args: "member add"}, {args: "member add a b"},
		{args: "member add n7"}, {args: "member remove"}, {args: "member promote zz"}, {args: "snapshot save"}, {args: "snapshot save %DIR/none/s.db"},
		{args: "--command-timeout=1ns snapshot save %DIR/t.db"}, {args: "endpoint health --cluster -w table"}, {args: "endpoint status --cluster -w simple"}, {args: "defrag --cluster"},
		{args: "alarm disarm -w fields"}, {args: "downgrade enable"}, {args: "downgrade enable x"}, {args: "downgrade enable 1.0"}, {args: "downgrade validate 3.6 -w json"}, {args: "downgrade cancel -w fields"},
		{args: "move-leader"}, {args: "move-leader zz"}, {args: "user add x --interactive=false", input: "two words\n"}, {args: "--user x:two get a"}, {args: "user add y --interactive=false", input: "\n"},
		{args: "user add z", input: "p\np\n"}, {args: "user add z2", input: "p\nq\n"}, {args: "user add z3", input: "\n"}, {args: "user passwd z", input: " q \nq\n"}, {args: "user add :x"}, {args: "user add n --no-password"},
		{args: "user add m --new-user-password pw"}, {args: "user grant-role z"}, {args: "role grant-permission a"}, {args: "role revoke-permission a"}, {args: "--user root --password= get a", input: "pw\n"},
		{args: "--cert=%EMPTY get a"}, {args: "--cert=/nosuch get a"}, {args: "--cert=/nosuch --key=/nosuch get a"}, {args: "--cacert=/nosuch get a"}, {args: "-w bogus --cacert=/nosuch get a"},
		{args: "--dial-timeout=x get a"}, {args: "--max-txn-ops 3 get a"}, {args: "elect"}, {args: "elect e"}, {args: "elect -l e p"}, {args: "lock"}, {args: "lock l nosuchprogram"},
		{args: "lock l -- sh -c exit%203"}, {args: "lock l -- sh -c kill%20-TERM%20$$"}, {args: "watch"}, {args: "watch a b --prefix"}, {args: "watch a --"}, {args: "watch -i", input: "watch\nwatch a b --prefix\nbogus\n\nwatch -- echo\n"},
		{args: "watch -i", input: "watch --rev 3\n"}, {args: "watch -i", input: "watch a --bogus\n"}, {args: "lease"}, {args: "lease grant"}, {args: "lease grant x"}, {args: "auth enable x"},
		{args: "options"}, {args: "version x"}, {args: "get a --limit x"}, {args: "get a --order x"}, {args: "get --stream --prefix %EMPTY --keys-only"}, {args: "put a"}, {args: "del a b", input: ""},
		{args: "txn -i", input: "\n\n\n"}, {args: "txn", input: "mod(\"a\") > \"x\"\n"}, {args: "txn", input: "\nput a\n"}, {args: "txn x"},
		{args: "txn", input: "\ndel a b\ndel --range a b\n\n\n"}, {args: "--command-timeout=1ns put a b"}, {args: "--command-timeout=1ns user add patient:p"}, {args: "--command-timeout=1ns role list"},
		{args: "txn", input: "\np abbreviated \"\\xff\"\ng abbreviated\nd other\n\n\n"}, {args: "get abbreviated -w json"}, {args: "get --limit=0x_1 --rev 1_0 a"}, {args: "get a -hw json"}, {args: "get a -hw"}, {args: "lease --help=x"},
		{args: "downgrade enable %EMPTY"}, {args: "user get %BYTE"}, {args: "role add %BYTE"}, {args: "snapshot save ."}, {args: "snapshot save %EMPTY"}, {args: "role grant-permission r read a b --prefix --from-key"},
		{args: "get --prefix %EMPTY --max-mod-rev -5"}, {args: "get --prefix %EMPTY --min-mod-rev 7 --max-mod-rev 5"}, {args: "get --prefix %EMPTY --min-create-rev 7 --max-create-rev 5"},
		{args: "txn", input: "\nget a --min-mod-rev 7 --max-mod-rev 5\n\n\n"}, {args: "member add x http://a:1 HTTPS://b:1"}, {args: "endpoint status --help"}, {args: "member promote --help"},
		{args: "put apostrophe it's"}, {args: "get apostrophe -w fields"}, {args: "--dial-timeout 0s --user a:b get a"}, {args: "lock l %EMPTY"},
		// Which of two faults is told.
		{args: "get a --count-only --rev 50000"}, {args: "get a --print-value-only -w json --rev 50000"}, {args: "get a b --prefix --consistency x"}, {args: "get a --prefix --from-key --keys-only --count-only"},
		{args: "watch --cert=/no"}, {args: "watch a b --prefix --cert=/no"}, {args: "lease timetolive zz --cert=/no"}, {args: "lease revoke zz --cert=/no"}, {args: "elect e --cert=/no"},
		{args: "endpoint status --cluster --cert=/no"}, {args: "endpoint status --cert=/no"},
	}
	for _, form := range []string{"json", "fields", "table", "simple"} {
		for _, args := range []string{"user list", "user get z", "role list", "auth status", "alarm list", "endpoint hashkv --rev 3", "member list --hex", "downgrade cancel", "move-leader 1"} {
			commands = append(commands, command{args: args + " -w " + form})
		}
	}
	for args, message := range map[string]proto.Message{
		"user list": &pb.AuthUserListResponse{}, "user get z": &pb.AuthUserGetResponse{}, "role list": &pb.AuthRoleListResponse{}, "auth status": &pb.AuthStatusResponse{},
		"alarm list": &pb.AlarmResponse{}, "member list": &pb.MemberListResponse{}, "downgrade cancel": &pb.DowngradeResponse{},
	} {
		commands = append(commands, command{args: args + " -w protobuf", decode: message})
	}
	return commands
}

// What etcdctl does and says while the cluster asks for names.
func TestOurEtcdctlWithNames(t *testing.T) {
	t.Parallel()
	peer, ours := onEtcd(t)
	commands := []command{
		{args: "user add root:pw"}, {args: "user add u:pw"}, {args: "role add root"}, {args: "auth enable"}, {args: "auth status"}, {args: "role delete root"}, {args: "auth enable"}, {args: "auth status"},
		{args: "snapshot save %DIR/s.db"}, {args: "--user u:pw snapshot save %DIR/s.db"}, {args: "--user root:bad snapshot save %DIR/s.db"}, {args: "--user root:pw snapshot save %DIR/s.db"},
	}
	for _, args := range []string{"endpoint health --cluster", "endpoint status --cluster", "endpoint hashkv --cluster", "defrag --cluster"} {
		for _, user := range []string{"", "--user root:bad ", "--user u:pw ", "--user root:pw "} {
			commands = append(commands, command{args: user + args})
		}
	}
	alike(t, peer, ours, commands)
}

// The flags that `endpoint` hands down to its commands can be variables as well.
func TestOurEtcdctlReadsInheritedVariables(t *testing.T) {
	t.Parallel()
	peer, ours := onEtcd(t)
	peer.variables = []string{"ETCDCTL_CLUSTER=true"}
	ours.variables = peer.variables
	alike(t, peer, ours, []command{{args: "endpoint health"}, {args: "defrag --cluster"}})
	// etcdctl tells this one in its log, which is not compared.
	conflict := command{args: "endpoint health --cluster"}
	expected, got := peer.run(conflict), ours.run(conflict)
	if !strings.HasPrefix(expected, "exit 1\n") || !strings.HasPrefix(got, "exit 1\n") || !strings.Contains(got, "ETCDCTL_CLUSTER") {
		t.Errorf("both wanted to be refused, ours with the variable's name\netcdctl: %s\nours: %s", expected, got)
	}
}

// terminal runs a command on a terminal of its own, types each line after the prompt that comes before it, and gives all
// that was shown.
func terminal(t *testing.T, binary string, endpoint string, arguments []string, typed ...[2]string) string {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	Must(t, err)
	defer master.Close()
	ioctl := func(request uintptr, value unsafe.Pointer) {
		raw, err := master.SyscallConn()
		Must(t, err)
		Must(t, raw.Control(func(fd uintptr) {
			if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, fd, request, uintptr(value)); errno != 0 {
				t.Fatal(errno)
			}
		}))
	}
	var unlocked, number int32
	ioctl(syscall.TIOCSPTLCK, unsafe.Pointer(&unlocked))
	ioctl(syscall.TIOCGPTN, unsafe.Pointer(&number))
	slave, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	Must(t, err)
	// It may be a whole session of a shell.
	ctx, cancel := context.WithTimeout(t.Context(), 3*commandLimit)
	defer cancel()
	process := exec.CommandContext(ctx, binary, arguments...)
	process.Env = append(os.Environ(), "ETCDCTL_ENDPOINTS="+endpoint)
	process.Stdin, process.Stdout, process.Stderr = slave, slave, slave
	process.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Pdeathsig: syscall.SIGKILL}
	Must(t, process.Start())
	slave.Close()
	shown := &output{wrote: make(chan struct{}, 1)}
	read := make(chan struct{})
	go func() {
		defer close(read)
		buffer := make([]byte, 4096)
		for {
			n, err := master.Read(buffer)
			shown.Write(buffer[:n])
			if err != nil {
				return
			}
		}
	}()
	for _, line := range typed {
		for !strings.HasSuffix(shown.Text(), line[0]) {
			select {
			case <-shown.wrote:
			case <-ctx.Done():
				t.Fatalf("%v: %q was not shown:\n%s", arguments, line[0], shown.Text())
			}
		}
		if strings.Contains(line[0], "assword") || strings.Contains(line[0], "confirmation") {
			Eventually(t, ReadyLimit, "a terminal that does not show what is typed", func() error {
				var settings syscall.Termios
				ioctl(syscall.TCGETS, unsafe.Pointer(&settings))
				if settings.Lflag&syscall.ECHO != 0 {
					return Wanted("it shows it")
				}
				return nil
			})
		}
		if _, err := master.WriteString(line[1]); err != nil {
			t.Fatal(err)
		}
	}
	process.Wait()
	<-read
	return fmt.Sprintf("exit %d\n%s", process.ProcessState.ExitCode(), shown.Text())
}

// What a person sees and types at a terminal, by etcdctl and by ours.
func TestOurEtcdctlAtATerminal(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	dialogues := []struct {
		arguments string
		typed     [][2]string
	}{
		{"user add u", [][2]string{{"Password of u: ", "pw\n"}, {"confirmation: ", "pw\n"}}},
		{"user add v", [][2]string{{"Password of v: ", "pw\n"}, {"confirmation: ", "px\n"}}},
		{"user add w", [][2]string{{"Password of w: ", "\n"}}},
		{"user passwd u", [][2]string{{"Password of u: ", "new\n"}, {"confirmation: ", "new\n"}}},
		{"user passwd nosuch", [][2]string{{"Password of nosuch: ", "new\n"}, {"confirmation: ", "new\n"}}},
		{"txn --interactive", [][2]string{{"compares:\r\n", "version(\"a\") = \"0\"\n\n"}, {"success requests (get, put, del):\r\n", "put a \"x y\"\n\n"}, {"failure requests (get, put, del):\r\n", "get a\n\n"}}},
		{"put onlykey", [][2]string{{"", "typed\x04\x04"}}}, {"get onlykey", nil},
		{"user add root:pw", nil}, {"user grant-role root root", nil}, {"auth enable", nil},
		{"--user root get a", [][2]string{{"Password: ", "pw\n"}}},
		{"--user root get a", [][2]string{{"Password: ", "bad\n"}}},
		{"--user root user add late", [][2]string{{"Password of late: ", "pw\n"}, {"confirmation: ", "pw\n"}, {"\nPassword: ", "pw\n"}}},
		{"--user root:pw auth disable", nil},
	}
	run := func(binary string) (shown []string) {
		server := Single(t, programs.Peer)
		for _, dialogue := range dialogues {
			text := terminal(t, binary, server.ClientURL, strings.Fields(dialogue.arguments), dialogue.typed...)
			shown = append(shown, clientLogs.ReplaceAllString(strings.ReplaceAll(text, "\r\n", "\n"), ""))
		}
		return shown
	}
	expected, got := run(programs.PeerControl), run(programs.Control)
	for i := range dialogues {
		if expected[i] != got[i] {
			t.Errorf("etcdctl %s\n--- expected:\n%s\n--- got:\n%s", dialogues[i].arguments, expected[i], got[i])
		}
	}
}
