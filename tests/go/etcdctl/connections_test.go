package etcdctl

import (
	"fmt"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

func TestCommandsOfV2ReachAUnixSocket(t *testing.T) {
	t.Parallel()
	s := NewServer(t, Programs(t).Server, "m0")
	socket := "unix://" + s.DataDir + ".sock"
	s.AddFlags("--listen-client-urls=" + s.ClientURL + "," + socket)
	s.Start("", "new")
	s.AwaitReady()
	says(t, "ctl --v2 --no-sync --timeout=30s --total-timeout=30s --endpoints="+socket+" set a hello", 0, "hello")
}

// replaced puts files in place of their names.
func replaced(a, other *authority, commands []command) []command {
	names := strings.NewReplacer("%CA", a.path("ca"), "%CERT", a.path("root"), "%KEY", a.path("root-key"), "%SERVER", a.path("server"), "%OTHER", other.path("ca"))
	for i := range commands {
		commands[i].args = names.Replace(commands[i].args)
	}
	return commands
}

func TestOurEtcdctlSpeaksTLS(t *testing.T) {
	t.Parallel()
	programs, a, other := Programs(t), newAuthority(t, "authority"), newAuthority(t, "other authority")
	other.signClient("root")
	server := protected(t, a)
	address := strings.TrimPrefix(server.ClientURL, "https://")
	with := func(binary string) *session { return &session{t: t, binary: binary, server: server, dir: t.TempDir()} }
	alike(t, with(programs.PeerControl), with(programs.Control), replaced(a, other, []command{
		{args: "--cacert %CA get a"}, {args: "--cacert %CA endpoint health"}, {args: "--cacert %CA member list"}, {args: "--insecure-skip-tls-verify get a"},
		{args: "--cacert %CA --insecure-transport=false get a"}, {args: "--cacert %CA --cert %CERT --key %KEY get a"}, {args: "--cacert %SERVER get a"},
		{args: "--cacert %OTHER --command-timeout 1s get a"}, {args: "--command-timeout 1s get a"}, {args: "--cacert %CA --command-timeout 1s put"}, {args: "--cacert %KEY --command-timeout 1s get a"},
		{args: "--cert %CERT get a"}, {args: "--cert %CERT --key %CERT get a"}, {args: "--cert %KEY --key %KEY get a"}, {args: "--cert %CERT --key %KEY --cacert %CA --user u:p get a"},
		{args: "--cacert %OTHER --dial-timeout 1s --user u:p get a"},
	}))
	// What the endpoint says comes before what flags say.
	plain := func(endpoint string) (peer, ours *session) {
		peer, ours = with(programs.PeerControl), with(programs.Control)
		peer.variables = []string{"ETCDCTL_ENDPOINTS=" + endpoint}
		ours.variables = peer.variables
		return peer, ours
	}
	peer, ours := plain(address)
	alike(t, peer, ours, replaced(a, other, []command{{args: "--cacert %CA get a"}, {args: "--command-timeout 1s get a"}, {args: "--command-timeout 1s put a b"}}))
	peer, ours = plain("http://" + address)
	alike(t, peer, ours, replaced(a, other, []command{{args: "--cacert %CA --command-timeout 1s get a"}}))
	peer, ours = plain(server.ClientURL + "," + address)
	alike(t, peer, ours, replaced(a, other, []command{{args: "--cacert %CA get a"}}))
}

func TestOurEtcdctlShowsItsCertificate(t *testing.T) {
	t.Parallel()
	programs, a, other := Programs(t), newAuthority(t, "authority"), newAuthority(t, "other authority")
	other.signClient("root")
	server := protected(t, a, "--client-cert-auth", "--trusted-ca-file", a.path("ca"))
	with := func(binary string) *session { return &session{t: t, binary: binary, server: server, dir: t.TempDir()} }
	alike(t, with(programs.PeerControl), with(programs.Control), replaced(a, other, []command{
		{args: "--cacert %CA --cert %CERT --key %KEY put a b"}, {args: "--cacert %CA --command-timeout 1s put a b"}, {args: "--cacert %CA --command-timeout 1s get a"},
	}))
	stranger := command{args: fmt.Sprintf("--cacert %s --cert %s --key %s --command-timeout 1s put a b", a.path("ca"), other.path("root"), other.path("root-key"))}
	alike(t, with(programs.PeerControl), with(programs.Control), []command{stranger})
	// The certificate's name is the user's.
	ours := with(programs.Control)
	for _, args := range []string{"user add root --no-password", "user grant-role root root", "auth enable", "put a b", "user list", "auth disable"} {
		if got := ours.run(command{args: fmt.Sprintf("--cacert %s --cert %s --key %s %s", a.path("ca"), a.path("root"), a.path("root-key"), args)}); !strings.HasPrefix(got, "exit 0\n") {
			t.Errorf("%s: %s", args, got)
		}
	}
}
