package stories

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// readme is the front page, relative to the manual.
const readme = "../README.md"

// goProgram makes a program of README's lines of Go.
const goProgram = `package main

import (
	"context"
	"fmt"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
%s}
`

var (
	// demoMember matches a member's name and process ID in the table of `quorate demo`.
	demoMember = regexp.MustCompile(`(?m)^ +(m\d) +(\d+) `)
	// demoLeader matches the leader's name in the output of `ctl top`.
	demoLeader = regexp.MustCompile(`(?m)^(m\d) +leader `)
	// goExample matches a block of Go, and the output that its last comment promises.
	goExample = regexp.MustCompile("(?s)\n```go\n(.*? // prints: ([^\n]+)\n)```")
)

// README's transcripts are true: a single node, the demo that loses its leader, and etcd's Go client. Each command runs once.
func TestReadme(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile(filepath.Join(docs, readme))
	Must(t, err)
	page := string(text)
	client, clientOutput := buildGoExample(t, page)

	s := withPrograms(t, Programs(t).Control)
	// The demo is killed with the shell, so it cannot remove its temporary directory.
	s.succeeds(fmt.Sprintf("export TMPDIR=$PWD ETCDCTL_COMMAND_TIMEOUT=%s", answerLimit))

	all := steps(t, filepath.Join(docs, readme))
	demo := slices.IndexFunc(all, func(s step) bool { return s.command == "quorate demo" })
	if demo < 1 || demo == len(all)-1 {
		t.Fatal("README needs commands before and after `quorate demo`")
	}

	server := strings.Replace(shellBlock(t, readme, "Run and test"), "cargo run --", "quorate", 1)
	s.run(server + " > server.log 2>&1 &")
	s.await("cat server.log", "ready to serve client requests")
	for _, step := range all[:demo] {
		step.check(t, s.run(step.command))
	}
	s.succeeds("kill -INT $!; wait")

	s.run(all[demo].command + " > demo.log 2>&1 &")
	s.await("cat demo.log", "Try in another terminal")
	shown := s.run("cat demo.log")

	// Process IDs and the first leader differ between runs. Translate the IDs, and elect the page's leader.
	toPage, toRun := translateProcessIDs(t, page, shown)
	all[demo].check(t, toPage.Replace(shown))
	leader := demoLeader.FindStringSubmatch(page)
	if leader == nil {
		t.Fatal("README shows no leader")
	}
	s.succeeds("quorate ctl --endpoints=127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379 move-leader " + leader[1])

	for _, step := range all[demo+1:] {
		step.check(t, s.run(toRun.Replace(step.command)))
	}
	s.await("cat demo.log", leader[1]+" exited (signal: killed)")

	if got := s.succeeds(fmt.Sprintf("timeout %.0f %s", answerLimit.Seconds(), client)); got != clientOutput {
		t.Errorf("README's Go client prints %q, not %q", got, clientOutput)
	}
}

// check fails the test unless README shows this output for the step.
func (s step) check(t *testing.T, got string) {
	t.Helper()
	if !answers(s.expected, got) {
		t.Fatalf("README.md:%d: $ %s\nprints\n%s\nnot\n%s", s.line, s.command, got, strings.Join(s.expected, "\n"))
	}
}

// translateProcessIDs pairs the members' process IDs on the page with those that the running demo has shown.
func translateProcessIDs(t *testing.T, page, shown string) (toPage, toRun *strings.Replacer) {
	t.Helper()
	written, running := demoMember.FindAllStringSubmatch(page, -1), demoMember.FindAllStringSubmatch(shown, -1)
	if len(written) == 0 || len(written) != len(running) {
		t.Fatalf("README lists %d members, and the demo prints\n%s", len(written), shown)
	}

	var pagePairs, runPairs []string
	for i := range written {
		pagePairs = append(pagePairs, " "+running[i][2]+" ", " "+written[i][2]+" ")
		runPairs = append(runPairs, " "+written[i][2], " "+running[i][2])
	}
	return strings.NewReplacer(pagePairs...), strings.NewReplacer(runPairs...)
}

// buildGoExample compiles README's lines of Go with this module's etcd client. It returns the program and its promised output.
func buildGoExample(t *testing.T, page string) (program, output string) {
	t.Helper()
	example := goExample.FindStringSubmatch(page)
	if example == nil {
		t.Fatal("README has no block of Go that ends with `// prints: OUTPUT`")
	}

	program = filepath.Join(t.TempDir(), "client")
	Must(t, os.WriteFile(program+".go", fmt.Appendf(nil, goProgram, example[1]), 0o600))
	if said, err := exec.CommandContext(t.Context(), "go", "build", "-o", program, program+".go").CombinedOutput(); err != nil {
		t.Fatalf("README's lines of Go do not compile: %v\n%s", err, said)
	}
	return program, example[2]
}
