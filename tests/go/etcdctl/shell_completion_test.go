package etcdctl

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// completed are the starts of lines and what the tabulator makes of them.
var completed = [][2]string{
	{"etcdctl lea", "etcdctl lease "},
	{"etcdctl lease timeto", "etcdctl lease timetolive "},
	{"etcdctl --endpoints http://127.0.0.1:1 get --pref", "etcdctl --endpoints http://127.0.0.1:1 get --prefix "},
	{"etcdctl get -w js", "etcdctl get -w json "},
	{"etcdctl get --write-out=js", "etcdctl get --write-out=json "},
	{"etcdctl get --cacert /etc/hostn", "etcdctl get --cacert /etc/hostname "},
	{"etcdctl help end", "etcdctl help endpoint "},
	{"etcdutl snapshot rest", "etcdutl snapshot restore "},
	{"quorate ut", "quorate utl "},
	{"quorate ctl member rep", "quorate ctl member replace "},
	{"quorate server --initial-cluster-state ex", "quorate server --initial-cluster-state existing "},
	{"quorate recover --und", "quorate recover --undo "},
	// A directory gets no space behind it, and bash splits a word at a colon.
	{"quorate ctl get con\tl", "quorate ctl get config/log "},
	{"quorate ctl get config/user:a", "quorate ctl get config/user:alice "},
}

// The scripts of `completion` in the shells themselves, on a terminal; and those that etcd's own etcdctl prints, which
// distributions install, with our program behind them.
func TestShellsComplete(t *testing.T) {
	programs := Programs(t)
	// Where our tools have their names.
	t.Setenv("PATH", filepath.Dir(programs.Control)+string(os.PathListSeparator)+os.Getenv("PATH"))
	t.Setenv("TERM", "dumb")
	t.Setenv("ETCDCTL_COMMAND_TIMEOUT", "30s")
	server := Single(t, programs.Server)
	for _, key := range []string{"config/user:alice", "config/log"} {
		_, err := Client(t, server).Put(t.Context(), key, "v")
		Must(t, err)
	}
	folder := t.TempDir()
	t.Setenv("ZDOTDIR", folder)
	t.Setenv("HOME", folder)
	settings := filepath.Join(folder, ".zshrc")
	for _, shell := range []struct {
		name, prompt, read string
		arguments          []string
	}{
		{"bash", "PS1='> '\nbind 'set enable-bracketed-paste off'\n", "source <(%s)\n", []string{"--noprofile", "--rcfile", settings, "-i"}},
		{"zsh", "PS1='> '\nzmodload zsh/zle\nunset zle_bracketed_paste\nunsetopt prompt_cr prompt_sp\nautoload -U compinit\ncompinit -D -u\n", "source <(%s)\n", []string{"--no-globalrcs", "-i"}},
		{"fish", "function fish_prompt; echo -n '> '; end\n", "%s | source\n", []string{"--no-config", "--init-command", "source " + settings, "--interactive"}},
	} {
		program, err := exec.LookPath(shell.name)
		if err != nil {
			t.Fatalf("install Debian's package %s: %v", shell.name, err)
		}
		for maker, control := range map[string]string{"ours": "etcdctl", "etcd's": programs.PeerControl} {
			lines := completed
			if maker == "etcd's" {
				if shell.name == "bash" {
					continue // That one asks nothing, and needs the functions of another package.
				}
				lines = completed[:5]
			}
			t.Run(shell.name+" with "+maker, func(t *testing.T) {
				text := shell.prompt
				for _, tool := range []string{control, "etcdutl", "quorate ctl"} {
					text += fmt.Sprintf(shell.read, tool+" completion "+shell.name)
				}
				Must(t, os.WriteFile(settings, []byte(text), 0o600))
				typed := [][2]string{{"> ", ""}}
				for _, line := range lines {
					typed[len(typed)-1][1] += line[0] + "\t"
					typed = append(typed, [2]string{line[1], "\x15"})
				}
				typed[len(typed)-1][1] += "exit\r"
				if shown := terminal(t, program, server.ClientURL, shell.arguments, typed...); strings.Contains(shown, "not found") {
					t.Error(shown)
				}
			})
		}
	}
}

func TestKeysAreCompleted(t *testing.T) {
	t.Parallel()
	server := Single(t, Programs(t).Server)
	client := Client(t, server)
	keys := []string{"app", "app/db/host", "app/db/port", "app/log", "app/$(true)", "apple", "many/b", "zoo/"}
	for number := range 700 {
		keys = append(keys, fmt.Sprintf("many/a%03d", number))
	}
	for batch := range slices.Chunk(keys, 100) {
		var puts []clientv3.Op
		for _, key := range batch {
			puts = append(puts, clientv3.OpPut(key, "v"))
		}
		_, err := client.Txn(t.Context()).Then(puts...).Commit()
		Must(t, err)
	}

	ctl := "ctl --command-timeout=30s --endpoints=" + server.ClientURL + " "
	expectOffers(t, ctl, map[string]string{
		"get ":                    "app app/ apple many/ zoo/ :6",
		"del --prefix app/":       "app/db/ app/log :6",
		"history app/db/h":        "app/db/host :4",
		"get zoo/":                "zoo/ :6",
		"put app/log ":            ":4",
		"config apply app/d":      "app/db/ :6",
		"config apply app/db/ ":   ":0",
		"--user=no-password get ": ":4",
	})

	// Without the last key, a shell would complete to many/a.
	if cut := offers(t, ctl+"get many/"); !strings.HasSuffix(cut, " many/b :4") || strings.Contains(cut, "many/a699") {
		t.Error(cut)
	}
	if got := offers(t, "ctl --endpoints="+Address(t)+" get "); got != ":4" {
		t.Error(got)
	}
	if got, err := calledAs(t, "etcdctl", "__complete --endpoints="+server.ClientURL+" get ").Output(); err != nil || string(got) != ":4\n" {
		t.Errorf("etcdctl offers %q, %v", got, err)
	}
}

func TestFlagsOfRecoverAreCompleted(t *testing.T) {
	t.Parallel()
	expectOffers(t, "recover ", map[string]string{
		"--dri": "--drill :4", "--yes --u": "--undo :4", "--fe": "--fence :4", "--fence=": ":4", "--to ": ":4",
		"--from=/": ":0", "--config-file ": ":0", "--data-d": "--data-dir :4",
	})

	offered := strings.Fields(offers(t, "recover --"))
	for line := range strings.Lines(says(t, "recover --help", 0, "\n  --")) {
		if flag, _, _ := strings.Cut(strings.TrimSpace(line), " "); strings.HasPrefix(line, "  --") {
			if name, _, _ := strings.Cut(flag, "="); !slices.Contains(offered, name) {
				t.Errorf("%s is in the help, but is not offered", name)
			}
		}
	}
}
