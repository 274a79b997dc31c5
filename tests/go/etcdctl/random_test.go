package etcdctl

import (
	"context"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	. "quorate/tests/harness"
)

// form is one command of the grammar. Capitals stand for what is drawn; a question mark behind them for "perhaps".
type form struct {
	weight    int
	words     string
	arguments string
	flags     string
	// reply is what -w protobuf shows. Without one that form is not drawn: of a lease's end etcdctl tells where it lies in
	// memory, other bytes may stand behind questions, and those of a watch that was ended are no whole message.
	reply proto.Message
	// input: what is typed, as in draw.
	input string
	// needsRoot: while names are asked for, nobody else gives it. What the two do and say then is different on purpose, or it is
	// a matter of the server which of two refusals comes first.
	needsRoot bool
}

var forms = []form{
	{weight: 30, words: "get", arguments: "KEY END?", reply: &pb.RangeResponse{},
		flags: `--prefix --from-key --limit=NUMBER --sort-by=TARGET --order=ORDER --keys-only --count-only --print-value-only
			--rev=REVISION --consistency=CONSISTENCY --stream --min-create-rev=REVISION --max-create-rev=REVISION
			--min-mod-rev=REVISION --max-mod-rev=REVISION`,
	},
	{weight: 40, words: "put", arguments: "KEY VALUE?", reply: &pb.PutResponse{},
		flags: "--prev-kv --ignore-value --ignore-lease --lease=LEASE --lease=LEASE", input: "VALUE",
	},
	// Without --range it waits for two seconds before it deletes one.
	{weight: 10, words: "del --range", arguments: "KEY END?", reply: &pb.DeleteRangeResponse{},
		flags: "--prefix --from-key --prev-kv",
	},
	{weight: 15, words: "txn", reply: &pb.TxnResponse{}, input: "TXN"},
	{weight: 1, words: "txn -i", input: "TXN"},
	{weight: 3, words: "compaction --physical", arguments: "REVISION", flags: "--physical"},
	{weight: 5, words: "lease grant", needsRoot: true, reply: &pb.ResponseHeader{}, arguments: "TTL"},
	{weight: 2, words: "lease revoke", arguments: "LEASE"},
	{weight: 5, words: "lease timetolive", reply: &pb.ResponseHeader{}, arguments: "LEASE", flags: "--keys"},
	{weight: 2, words: "lease list", reply: &pb.ResponseHeader{}},
	{weight: 2, words: "lease keep-alive --once", reply: &pb.ResponseHeader{}, arguments: "LEASE"},
	{weight: 10, words: "watch --rev=PAST", arguments: "KEY END?", flags: "--prefix --prev-kv --progress-notify"},
	{weight: 2, words: "alarm list", reply: &pb.AlarmResponse{}},
	{weight: 1, words: "alarm disarm", reply: &pb.AlarmResponse{}},
	{weight: 3, words: "member list", reply: &pb.MemberListResponse{}, flags: "--consistency=CONSISTENCY"},
	{weight: 1, words: "member remove", arguments: "MEMBER"},
	{weight: 1, words: "member promote", arguments: "MEMBER"},
	{weight: 1, words: "member update", arguments: "MEMBER", flags: "--peer-urls=URL"},
	{weight: 1, words: "move-leader", arguments: "MEMBER"},
	{weight: 3, words: "endpoint status", needsRoot: true, flags: "--cluster"},
	{weight: 3, words: "endpoint health", needsRoot: true, flags: "--cluster"},
	{weight: 3, words: "endpoint hashkv", needsRoot: true, flags: "--cluster --rev=REVISION"},
	{weight: 1, words: "defrag", needsRoot: true, flags: "--cluster"},
	{weight: 4, words: "user add", arguments: "USER",
		flags: "--interactive=false --no-password --new-user-password=VALUE", input: "VALUE",
	},
	{weight: 1, words: "user delete", reply: &pb.AuthUserDeleteResponse{}, arguments: "USER"},
	{weight: 3, words: "user get", needsRoot: true, arguments: "USER", reply: &pb.AuthUserGetResponse{}, flags: "--detail"},
	{weight: 1, words: "user list", reply: &pb.AuthUserListResponse{}},
	{weight: 1, words: "user passwd", arguments: "USER",
		flags: "--interactive=false", input: "VALUE",
	},
	{weight: 3, words: "user grant-role", reply: &pb.AuthUserGrantRoleResponse{}, arguments: "USER ROLE"},
	{weight: 1, words: "user revoke-role", reply: &pb.AuthUserRevokeRoleResponse{}, arguments: "USER ROLE"},
	{weight: 3, words: "role add", reply: &pb.AuthRoleAddResponse{}, arguments: "ROLE"},
	{weight: 1, words: "role delete", reply: &pb.AuthRoleDeleteResponse{}, arguments: "ROLE"},
	{weight: 3, words: "role get", arguments: "ROLE", reply: &pb.AuthRoleGetResponse{}},
	{weight: 1, words: "role list", reply: &pb.AuthRoleListResponse{}},
	{weight: 6, words: "role grant-permission GRANT", reply: &pb.AuthRoleGrantPermissionResponse{}},
	{weight: 1, words: "role grant-permission", arguments: "ROLE ORDER KEY END?"},
	{weight: 2, words: "role revoke-permission", reply: &pb.AuthRoleRevokePermissionResponse{}, arguments: "ROLE KEY END?",
		flags: "--prefix --from-key",
	},
	{weight: 1, words: "auth status", reply: &pb.AuthStatusResponse{}},
	{weight: 1, words: "auth enable"},
	{weight: 3, words: "auth disable"},
	{weight: 1, words: "snapshot save", arguments: "FILE"},
	{weight: 1, words: "downgrade validate", arguments: "VERSION", reply: &pb.DowngradeResponse{}},
	{weight: 1, words: "downgrade cancel", reply: &pb.DowngradeResponse{}},
	{weight: 1, words: "version"},
	{weight: 1, words: "NONSENSE"},
	{weight: 1, words: "lease NONSENSE"},
}

// globals are drawn for every command. Those that ask for TLS are not among them: without a connection, some commands of etcdctl
// never end.
const globals = `--hex --hex --debug=false --debug=true --dial-timeout=DURATION --command-timeout=DURATION
	--keepalive-time=DURATION --keepalive-timeout=DURATION --max-request-bytes=NUMBER --max-recv-bytes=NUMBER
	--insecure-discovery --user=LOGIN --password=pw --endpoints=ENDPOINTS --endpoints=ENDPOINTS`

// debugSecrets matches the secrets that only etcdctl prints with --debug.
var debugSecrets = regexp.MustCompile(`(?m)^(ETCDCTL_PASSWORD=\b|ETCDCTL_USER=[^:\n]*:).*`)

// pools are what a word in capitals stands for. In braces: what only the session knows.
var pools = map[string][]string{
	"KEY": {
		"a", "b", "c", "d", "dir/1", "dir/2", "dir/", "di", "", "a b", "\xff", "ä", "-dash", "--prefix", "it's",
		`"q"`, "a\nb", "k=v",
	},
	"VALUE": {
		"1", "2", "v", "", "two words", "\xfe\xff", "€ \u202e", "-1", "--", "line\nline\n", `\x41`, "\t<&>\u2028", "[x]",
	},
	"TARGET":      {"CREATE", "KEY", "MODIFY", "VALUE", "VERSION", "version", "", "bogus"},
	"ORDER":       {"ASCEND", "DESCEND", "descend", "", "bogus"},
	"CONSISTENCY": {"l", "s", "s", "l", "", "S", "bogus"},
	"NUMBER":      {"0", "1", "2", "3", "10", "100000", "-1", "0x10", "1_0", "08", "x", "", "1.5", "9223372036854775808", "+4"},
	"DURATION":    {"5s", "1m", "1h2m3.5s", "10000ms", "5", "x", "", "-1x", "1d", ".5m"},
	"TTL":         {"1000000", "1000000", "2000000", "x", "", "1e3", "10000000000", "99999999999999999999"},
	"LEASE": {
		"{lease}", "{lease}", "{lease}", "{lease}", "{lease}", "0", "4711", "xyz", "", "-1", "0x1f", "ffffffffffffffff",
		"1234567890123456789",
	},
	"MEMBER": {"4711", "0", "xyz", "", "-1", "0x1f", "fffffffffffffffff"},
	"URL":    {"http://127.0.0.1:1", "bogus", "", "a,b"},
	"USER":   {"u1", "u2", "u3", "u1:pw", "u2:pw", "", ":pw", "a:b:c", "\xff", "ü"},
	"ROLE":   {"r1", "r2", "r3", "root", "", "ä", "\xff"},
	// No two begin at the same key: the later one takes the place of the earlier here.
	"GRANT": {
		"r1 read a", "r1 readwrite b d", "r1 WRITE dir/ --prefix", "r2 read k --from-key", "r2 readwrite \xff", "r3 read z a",
		"r3 read e f --prefix", "r3 write g --prefix --from-key", "r9 read a",
	},
	"LOGIN":     {"root:pw", "u1:pw", "u2:pw", "u1", "nobody:x", ":", ":x", "a:b:c"},
	"VERSION":   {"3.6", "3.6.0", "3.7", "3.5", "4", "x", "", "3.6.x"},
	"FILE":      {"{dir}/s.db", "{dir}/none/s.db", "{dir}", ""},
	"ENDPOINTS": {"{client}", "{address}", "{client},{address}", ""},
	"FORMAT":    {"simple", "json", "json", "fields", "fields", "table", "protobuf", "JSON", ""},
	"NONSENSE":  {"bogus", "gett", "p", "lis", "", "-", "--", "ge", "pu", "GET"},
}

var capitals = regexp.MustCompile(`[A-Z]{2,}`)

// line is one command line with its surroundings.
type line struct {
	words, variables []string
	input            string
	reply            proto.Message
	// end is the value of the last event that a watch shows: it does not end by itself.
	end string
	// watched is the key that gets it.
	watched string
	// unordered: etcd shows it in an order of chance.
	unordered bool
}

func (l line) String() string {
	var quoted []string
	for _, word := range append(slices.Clone(l.variables), l.words...) {
		quoted = append(quoted, strconv.Quote(word))
	}
	return fmt.Sprintf("%s < %q", strings.Join(quoted, " "), l.input)
}

// drawer makes command lines.
type drawer struct {
	*rand.Rand
	step       int
	head       int64
	authorized bool
}

func (d *drawer) chance(percent int) bool { return d.IntN(100) < percent }

func (d *drawer) pick(pool []string) string { return pool[d.IntN(len(pool))] }

// draw puts something in the place of capitals.
func (d *drawer) draw(text string) string {
	return capitals.ReplaceAllStringFunc(text, func(name string) string {
		switch name {
		case "PAST":
			return strconv.FormatInt(1+d.Int64N(d.head), 10)
		case "REVISION":
			if d.chance(85) {
				return strconv.FormatInt(d.Int64N(d.head+2), 10)
			}
			name = "NUMBER"
		case "END":
			name = "KEY"
		case "TXN":
			return d.transaction()
		}
		pool := pools[name]
		if pool == nil {
			return name
		}
		word := d.pick(pool)
		if word == "{lease}" {
			return fmt.Sprintf("{lease%d}", d.IntN(5))
		}
		return word
	})
}

func (d *drawer) arguments(f form) []string {
	var arguments []string
	for _, argument := range strings.Fields(f.arguments) {
		name, optional := strings.CutSuffix(argument, "?")
		if !optional || d.chance(40) {
			arguments = append(arguments, d.draw(name))
		}
	}
	switch {
	case d.chance(4):
		arguments = append(arguments, d.draw("KEY"))
	case d.chance(4) && len(arguments) > 0:
		arguments = arguments[1:]
	}
	return arguments
}

func (d *drawer) flags(of string, percent int) []string {
	var flags []string
	for _, flag := range strings.Fields(of) {
		if !d.chance(percent) {
			continue
		}
		name, value, valued := strings.Cut(flag, "=")
		switch {
		case valued && d.chance(40) && value != "false":
			flags = append(flags, name, d.draw(value))
		case valued:
			flags = append(flags, name+"="+d.draw(value))
		case d.chance(10):
			flags = append(flags, name+"="+d.pick([]string{"true", "false", "T", "0", "yes", ""}))
		default:
			flags = append(flags, name)
		}
	}
	return flags
}

// transaction is what txn reads.
func (d *drawer) transaction() string {
	var text strings.Builder
	for range d.IntN(3) {
		target := d.pick([]string{"value", "val", "version", "ver", "create", "c", "mod", "m"})
		value := d.pick([]string{"0", "1", "2", "10"})
		if d.chance(5) {
			target, value = d.pick([]string{"bogus", "", "value "}), d.draw("VALUE")
		}
		fmt.Fprintf(&text, "%s(%q) %s %q\n", target, d.draw("KEY"), d.pick([]string{"=", "!=", "<", ">"}), value)
	}
	text.WriteString("\n")
	for range 2 {
		operations := d.IntN(4)
		if d.authorized {
			// A transaction of nothing, by nobody, is refused here.
			operations = max(1, operations)
		}
		for range operations {
			f := forms[d.IntN(3)]
			words := append([]string{f.words}, d.flags(f.flags, 8)...)
			isDelete := strings.HasPrefix(f.words, "del")
			// Real etcd ends when a transaction deletes a range without an end, and then puts a key of it that keeps its value or
			// lease, or whose revision is compacted.
			words = slices.DeleteFunc(words, func(word string) bool {
				return strings.HasPrefix(word, "--ignore-") || isDelete && strings.HasPrefix(word, "--from-key")
			})
			for _, argument := range d.arguments(f) {
				if isDelete && (argument == "" || argument == "\xff") {
					argument = "a"
				}
				if strings.ContainsAny(argument, " \n\t'\"\\") || argument == "" || d.chance(20) {
					argument = strconv.Quote(argument)
				}
				words = append(words, argument)
			}
			fmt.Fprintln(&text, strings.Join(words, " "))
		}
		text.WriteString("\n")
	}
	return text.String()
}

func (d *drawer) form() form {
	n := 0
	for _, f := range forms {
		n += f.weight
	}
	n = d.IntN(n)
	for _, f := range forms {
		if n -= f.weight; n < 0 {
			return f
		}
	}
	panic("the weights add up")
}

// global draws what every command takes; a part of it as variables.
func (d *drawer) global(l *line, f form) (flags []string) {
	for _, flag := range d.flags(globals, 2) {
		name, value, valued := strings.Cut(flag, "=")
		variable := "ETCDCTL_" + strings.ToUpper(strings.ReplaceAll(strings.TrimPrefix(name, "--"), "-", "_"))
		switch {
		// Of the two that stay flags, one counts for more commands here as a variable, and without endpoints etcdctl would ask
		// where nobody answers.
		case !valued, d.chance(80), name == "--command-timeout", value == "":
			flags = append(flags, flag)
		default:
			l.variables = append(l.variables, variable+"="+value)
		}
	}
	return append(flags, d.format(l, f)...)
}

func (d *drawer) format(l *line, f form) []string {
	if d.chance(50) {
		return nil
	}
	format := d.draw("FORMAT")
	if format == "protobuf" {
		if f.reply == nil {
			format = "fields"
		}
		l.reply = f.reply
	}
	switch d.IntN(4) {
	case 0:
		return []string{"--write-out", format}
	case 1:
		l.variables = append(l.variables, "ETCDCTL_WRITE_OUT="+format)
		return nil
	case 2:
		return []string{"-w=" + format}
	}
	return []string{"-w", format}
}

func (d *drawer) line() line {
	f := d.form()
	l := line{input: d.draw(f.input), unordered: strings.HasPrefix(f.words, "lease "), words: strings.Fields(d.draw(f.words))}
	flags, arguments := d.flags(f.flags, 12), d.arguments(f)
	switch {
	case strings.HasPrefix(f.words, "watch"):
		return d.watch(l, append(append(flags, d.flags("--hex", 10)...), d.format(&l, f)...), arguments)
	case d.authorized && f.needsRoot:
		flags = append(append(flags, d.format(&l, f)...), "--user=root:pw")
	case d.authorized && d.chance(80):
		flags = append(append(flags, d.global(&l, f)...), "--user="+d.pick([]string{"root:pw", "root:pw", "u1:pw", "u2:pw"}))
	default:
		flags = append(flags, d.global(&l, f)...)
	}
	if d.chance(2) {
		flags = append(flags, d.pick([]string{"--bogus", "-x", "--prefi", "---", "-wh", "--=x", "-ix", "-w"}))
	}
	// These two are explained in other words.
	if d.chance(2) && f.words != "put" && !strings.HasPrefix(f.words, "txn") {
		flags = append(flags, d.pick([]string{"--help", "-h"}))
	}
	switch d.IntN(3) {
	case 0:
		l.words = slices.Concat(l.words, flags, arguments)
	case 1:
		l.words = slices.Concat(l.words, arguments, flags)
	default:
		l.words = slices.Concat(l.words, flags, []string{"--"}, arguments)
	}
	return l
}

// watch is a watch that begins in the past, and ends with an event that is made for it.
func (d *drawer) watch(l line, flags, arguments []string) line {
	// Behind two dashes stands a command that is run for each event.
	arguments = slices.DeleteFunc(arguments, func(word string) bool { return strings.HasPrefix(word, "-") })
	l.words = slices.Concat(l.words, flags, arguments)
	switch {
	case len(arguments) == 0:
	case d.authorized, arguments[0] == "":
		return d.line()
	default:
		l.watched, l.end = arguments[0], fmt.Sprintf("end%d", d.step)
	}
	return l
}

// shown is what a command line left behind.
type shown struct {
	code           int
	stdout, stderr string
}

func (s shown) String() string {
	return fmt.Sprintf("exit %d\n%s--- stderr:\n%s", s.code, s.stdout, s.stderr)
}

var tooLarge = regexp.MustCompile(`larger than max \(\d+`)

var numbers = regexp.MustCompile(`\b\d{6,}\b`)

// execute runs a command line by one of the programs in a session's place.
func (s *session) execute(binary string, l line) shown {
	ctx, cancel := context.WithTimeout(context.Background(), commandLimit)
	defer cancel()
	places := []string{"{client}", s.server.ClientURL, "{address}", s.server.Endpoint(), "{dir}", s.dir}
	for n := range 5 {
		places = append(places, fmt.Sprintf("{lease%d}", n), s.lease(max(0, len(s.leases)-1-n)))
	}
	replacer := strings.NewReplacer(places...)
	process := exec.CommandContext(ctx, binary)
	for _, word := range l.words {
		process.Args = append(process.Args, replacer.Replace(word))
	}
	process.Env = os.Environ()
	if !slices.ContainsFunc(l.words, func(word string) bool { return strings.HasPrefix(word, "--endpoints") }) {
		process.Env = append(process.Env, "ETCDCTL_ENDPOINTS="+s.server.ClientURL)
	}
	for _, variable := range l.variables {
		process.Env = append(process.Env, replacer.Replace(variable))
	}
	process.Dir = s.dir
	process.Stdin = strings.NewReader(replacer.Replace(l.input))
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	stdout, stderr := &output{wrote: make(chan struct{}, 1)}, &Log{}
	process.Stdout, process.Stderr = stdout, stderr
	if err := process.Start(); err != nil {
		return shown{stderr: err.Error()}
	}
	ended := make(chan struct{})
	go func() {
		process.Wait()
		close(ended)
	}()
	text := ""
	for running := true; running; {
		select {
		case <-ended:
			running = false
		case <-stdout.wrote:
		}
		text = stdout.Text()
		if before, found := l.untilEnd(text); found {
			process.Process.Signal(syscall.SIGKILL)
			<-ended
			return shown{stdout: s.scrub(before)}
		}
	}
	if ctx.Err() != nil {
		return shown{code: -1, stderr: "did not end: " + s.scrub(text) + s.scrub(stderr.Text())}
	}
	if found := granted.FindStringSubmatch(text); found != nil {
		s.leases = append(s.leases, found[1])
	}
	if l.reply != nil && text != "" {
		message := proto.Clone(l.reply)
		// A password may have been asked for.
		reply := strings.TrimPrefix(text, "Password: \n")
		if err := proto.Unmarshal([]byte(reply), message); err == nil {
			text = strings.TrimSuffix(text, reply) + Render(message, Identity)
		}
	}
	clean := func(text string) string {
		// Tokens and IDs are not of one length.
		return tooLarge.ReplaceAllString(numbers.ReplaceAllString(s.scrub(text), "NUMBER"), "larger than max (N")
	}
	text = clean(text)
	if l.unordered {
		words := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune("[](), \n", r) })
		slices.Sort(words)
		text = strings.Join(words, " ")
	}
	complaint := sttyLines.ReplaceAllString(clean(stderr.Text()), "")
	if strings.HasPrefix(complaint, "ETCDCTL_") {
		// Behind the flags, --debug shows what gRPC does.
		told := strings.SplitAfter(complaint, "\n")
		told = slices.DeleteFunc(told, func(line string) bool {
			return !strings.HasPrefix(line, "ETCDCTL_") && !strings.HasPrefix(line, "Error: ")
		})
		complaint = debugSecrets.ReplaceAllString(strings.Join(told, ""), "$1(hidden)")
	}
	if strings.Contains(complaint, "Did you mean this?") {
		// The proposals come in another order: ours is that of the help.
		lines := strings.Split(complaint, "\n")
		slices.Sort(lines)
		complaint = strings.Join(lines, "\n")
	}
	return shown{process.ProcessState.ExitCode(), text, complaint}
}

// untilEnd is what a watch showed before its last event, whatever the form.
func (l line) untilEnd(text string) (before string, found bool) {
	if l.end == "" {
		return "", false
	}
	escaped := ""
	for _, character := range []byte(l.end) {
		escaped += fmt.Sprintf(`\x%02x`, character)
	}
	for _, form := range []string{l.end, base64.StdEncoding.EncodeToString([]byte(l.end)), escaped} {
		if before, _, found = strings.Cut(text, form); found {
			return before, true
		}
	}
	return "", false
}

// refusesUnknownCommand finds an intended difference: we fail where etcdctl only prints its help for a word that it does not know.
func refusesUnknownCommand(expected, got shown) bool {
	isHelp := expected.code == 0 && strings.Contains(expected.stdout, "Usage:")
	return isHelp && got.code == 1 && got.stdout == "" && strings.HasPrefix(got.stderr, "Error: unknown command ")
}

// Command lines drawn from a seed, by etcdctl on real etcd and by ours on our server. The seed is printed and replays the run:
// RANDOM_SEED=n RANDOM_COUNT=n.
func TestRandomCommandLines(t *testing.T) {
	t.Parallel()
	seed, count := Setting(t, "RANDOM_SEED", 1), Setting(t, "RANDOM_COUNT", ByTier[int64](150, 400))
	fmt.Printf("RANDOM_SEED=%d RANDOM_COUNT=%d\n", seed, count)
	programs := Programs(t)
	// Passwords that are cheap to check.
	pair := NewPair(t, "--bcrypt-cost=4")
	pair.AwaitVersions(t)
	peer := &session{t: t, server: pair.Peer.Server, dir: t.TempDir()}
	ours := &session{t: t, server: pair.Ours.Server, dir: t.TempDir()}
	clients := []*clientv3.Client{Client(t, peer.server), Client(t, ours.server)}
	d := &drawer{Rand: rand.New(rand.NewPCG(uint64(seed), 0)), head: 1}
	both := func(peerBinary, ourBinary string, l line) (expected, got shown) {
		var wait sync.WaitGroup
		wait.Go(func() { expected = peer.execute(peerBinary, l) })
		wait.Go(func() { got = ours.execute(ourBinary, l) })
		wait.Wait()
		return expected, got
	}
	for _, words := range []string{"user add root:pw", "user grant-role root root"} {
		both(programs.PeerControl, programs.PeerControl, line{words: strings.Fields(words)})
	}
	differences := 0
	for d.step = range int(count) {
		l := d.line()
		if l.end != "" {
			for _, client := range clients {
				_, err := client.Put(t.Context(), l.watched, l.end)
				Must(t, err)
			}
		}
		expected, got := both(programs.PeerControl, programs.Control, l)
		if reply, err := clients[0].AuthStatus(t.Context()); err == nil {
			d.authorized = reply.Enabled
		}
		if reply, err := clients[0].Get(t.Context(), "a"); err == nil {
			d.head = reply.Header.Revision
		}
		if expected.code == 1 && expected.stderr == "" {
			// A variable that cannot be read, or that a flag contradicts, is told in the client's log, which is not compared.
			got.stderr = ""
		}
		if expected == got || refusesUnknownCommand(expected, got) {
			continue
		}
		// Once more with the programs exchanged: it tells the program from the server, and the stores stay equal.
		oursOnEtcd, etcdctlOnOurs := both(programs.Control, programs.PeerControl, l)
		where := fmt.Sprintf("=== ours on etcd: %s\n=== etcdctl on ours: %s", oursOnEtcd, etcdctlOnOurs)
		if oursOnEtcd == got && etcdctlOnOurs == expected {
			where = "=== the program's"
		}
		t.Errorf("RANDOM_SEED=%d step %d: %s\n=== etcdctl on etcd: %s\n=== ours on ours: %s\n%s",
			seed, d.step, l, expected, got, where)
		if differences++; differences == 20 {
			t.Fatal("further differences left out")
		}
	}
}
