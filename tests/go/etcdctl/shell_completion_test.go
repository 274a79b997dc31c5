package etcdctl

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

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
