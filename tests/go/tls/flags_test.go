package tls

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// What is wrong with the settings ends the start with 1 and etcd's words. Ours does so before it touches a data folder.
func TestWrongSettingsEndTheStart(t *testing.T) {
	programs := Programs(t)
	authority := NewAuthority(t, "authority")
	own, other := authority.Issue("own", For("127.0.0.1:1")), authority.Issue("other", nil)
	missing := filepath.Join(t.TempDir(), "missing.pem")
	pair := func(prefix string) []string {
		return []string{"--" + prefix + "cert-file", own.CertFile, "--" + prefix + "key-file", own.KeyFile}
	}
	client := func(url string, flags ...string) []string {
		return append([]string{"--listen-client-urls", url, "--advertise-client-urls", url}, flags...)
	}
	peer := func(url string, flags ...string) []string {
		return append([]string{"--listen-peer-urls", url, "--initial-advertise-peer-urls", url, "--initial-cluster", "default=" + url}, flags...)
	}
	for _, c := range []struct {
		name  string
		flags func(url string) []string
		words string
	}{
		{"no certificate", func(url string) []string { return client(url) }, "TLS key/cert (--cert-file, --key-file) must be provided for client url"},
		{"no key", func(url string) []string { return client(url, "--cert-file", own.CertFile) }, "KeyFile and CertFile must both be present[key: , cert: " + own.CertFile + "]"},
		{"no such file", func(url string) []string {
			return client(url, "--cert-file", missing, "--key-file", own.KeyFile)
		}, "open " + missing + ": no such file or directory"},
		{"another's key", func(url string) []string {
			return client(url, "--cert-file", own.CertFile, "--key-file", other.KeyFile)
		}, "tls: private key does not match public key"},
		{"no authority", func(url string) []string {
			return client(url, append(pair(""), "--trusted-ca-file", missing)...)
		}, "open " + missing + ": no such file or directory"},
		{"no peer certificate", func(url string) []string { return peer(url) }, "KeyFile and CertFile are not presented"},
		{"no such peer file", func(url string) []string {
			return peer(url, "--peer-cert-file", missing, "--peer-key-file", own.KeyFile)
		}, "open " + missing + ": no such file or directory"},
		{"half a peer client certificate", func(url string) []string {
			return peer(url, append(pair("peer-"), "--peer-client-cert-file", own.CertFile)...)
		}, "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: " + own.CertFile + "]"},
		{"names and hosts", func(url string) []string {
			return peer(url, append(pair("peer-"), "--peer-trusted-ca-file", authority.File, "--peer-cert-allowed-cn", "a,b", "--peer-cert-allowed-hostname", "c")...)
		}, `AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], hostnames=[\"c\"])`},
		{"no certificate for metrics", func(url string) []string { return []string{"--listen-metrics-urls", url} }, "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"},
		{"an unknown suite", func(url string) []string { return client(url, append(pair(""), "--cipher-suites", "x")...) }, `unexpected TLS cipher suite \"x\"`},
		{"an unknown version", func(string) []string { return []string{"--tls-min-version", "TLS1.1"} }, `unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)`},
		{"versions that cross", func(string) []string {
			return []string{"--tls-min-version", "TLS1.3", "--tls-max-version", "TLS1.2"}
		}, "min version (TLS1.3) is greater than max version (TLS1.2)"},
		{"suites of 1.3", func(string) []string {
			return []string{"--tls-min-version", "TLS1.3", "--cipher-suites", "TLS_AES_128_GCM_SHA256"}
		}, "cipher suites cannot be configured when only TLS1.3 is enabled"},
		{"no validity", func(url string) []string { return client(url, "--auto-tls", "--self-signed-cert-validity", "0") }, "selfSignedCertValidity is invalid,it should be greater than 0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			for name, binary := range map[string]string{"etcd": programs.Peer, "ours": programs.Server} {
				s := NewServer(t, binary, "default")
				url := "https://" + Address(t)
				flags := append([]string{"--data-dir", s.DataDir}, c.flags(url)...)
				ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
				command := exec.CommandContext(ctx, binary, append([]string{
					"--listen-peer-urls", s.PeerURL, "--initial-advertise-peer-urls", s.PeerURL, "--initial-cluster", "default=" + s.PeerURL,
					"--listen-client-urls", s.ClientURL, "--advertise-client-urls", s.ClientURL,
				}, flags...)...)
				out, _ := command.CombinedOutput()
				cancel()
				if code := command.ProcessState.ExitCode(); code != 1 {
					t.Errorf("%s: exit code %d: %s", name, code, out)
				}
				if !strings.Contains(string(out), c.words) {
					t.Errorf("%s does not say %s: %s", name, c.words, out)
				}
				if _, err := os.Stat(s.DataDir); binary == programs.Server && !os.IsNotExist(err) {
					t.Errorf("ours touched its data folder: %v", err)
				}
			}
		})
	}
}

func TestASecuritySettingWithoutEffectEndsTheStart(t *testing.T) {
	onlyOnQuorate(t)
	flags := []string{"--auto-tls", "--client-cert-auth"}
	s := NewServer(t, Programs(t).Server, "m0")
	s.Secure(nil, flags...)
	s.Start("", "new")
	checked, err := exec.Command(Programs(t).Server, append(flags, "--check-config")...).CombinedOutput()
	const cause = "--client-cert-auth would have no effect"
	if s.AwaitExit(ReadyLimit) == 0 || !s.Logs(cause) || err == nil || !strings.Contains(string(checked), cause) {
		t.Errorf("the start or the check does not refuse it: %s", checked)
	}
}

func TestWarningsAboutPlainURLsBesideTLS(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		own := authority.Issue("own", nil)
		s := NewServer(t, binary, "m0", "--cert-file", own.CertFile, "--key-file", own.KeyFile, "--client-cert-auth",
			"--trusted-ca-file", authority.File, "--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile,
			"--peer-client-cert-auth", "--peer-trusted-ca-file", authority.File)
		s.AddFlags("--listen-client-urls="+s.ClientURL+",https://"+Address(t), "--listen-peer-urls="+s.PeerURL+",https://"+Address(t))
		s.Start("", "new")
		for _, wanted := range []string{
			"scheme is http or unix while key and cert files are present; ignoring key and cert files",
			"scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL",
			"scheme is HTTP while key and cert files are present; ignoring key and cert files",
			"scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL",
		} {
			if !s.Logs(wanted) {
				t.Errorf("not in the log: %s", wanted)
			}
		}
	})
}
