package conformance

import (
	"encoding/binary"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"unicode/utf16"

	. "quorate/tests/harness"
)

func TestTheLastOfARepeatedKeyCounts(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		file := filepath.Join(t.TempDir(), "member.yaml")
		s := NewServer(t, binary, "m0", "--config-file", file)

		// If the two sections were merged, the token without endpoints would end the start.
		text := "name: first\nsnapshot-count: many\ndiscovery-config: {token: missing}\n" +
			fmt.Sprintf("data-dir: %q\nlisten-client-urls: %s\nadvertise-client-urls: %[2]s\nlisten-peer-urls: %s\n", s.DataDir, s.ClientURL, s.PeerURL) +
			"name: last\nsnapshot-count: 100\ndiscovery-config: {}\n"
		Must(t, os.WriteFile(file, []byte(text), 0o600))
		s.WorkDir = t.TempDir()
		s.Start("", "new")
		s.AwaitReady()

		list, err := Client(t, s).MemberList(t.Context())
		Must(t, err)
		if list.Members[0].Name != "last" {
			t.Errorf("the member is %q", list.Members[0].Name)
		}
	})
}

func TestConfigurationFilesMergeKeysInEveryEncoding(t *testing.T) {
	t.Parallel()
	wide := func(order binary.AppendByteOrder) func(string) []byte {
		return func(text string) (encoded []byte) {
			for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
				encoded = order.AppendUint16(encoded, unit)
			}
			return encoded
		}
	}
	encodings := []func(string) []byte{func(text string) []byte { return []byte(text) }, wide(binary.LittleEndian), wide(binary.BigEndian)}

	OnBoth(t, func(t *testing.T, binary string) {
		for _, encode := range encodings {
			file := filepath.Join(t.TempDir(), "member.yaml")
			s := NewServer(t, binary, "m0", "--config-file", file)
			text := fmt.Sprintf("a: &a {data-dir: %q, name: first}\r\nb: &b {<<: *a, listen-client-urls: %q}\r\nc: &c {name: second}\r\n"+
				"name: above\r\n<<: [*b, *c]\r\nadvertise-client-urls: %[2]s\r\nlisten-peer-urls: %s\r\n", s.DataDir, s.ClientURL, s.PeerURL)
			Must(t, os.WriteFile(file, encode(text), 0o600))
			s.WorkDir = t.TempDir()
			s.Start("", "new")
			s.AwaitReady()

			list, err := Client(t, s).MemberList(t.Context())
			Must(t, err)
			if _, err := os.Stat(filepath.Join(s.DataDir, "member")); err != nil || list.Members[0].Name != "first" {
				t.Errorf("the member is %q; its folder: %v", list.Members[0].Name, err)
			}
			s.Kill()
		}
	})
}

// A file of settings with etcd's names, empty values, and maps for TLS; it beats flags and variables.
func TestConfigFile(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, kind := range []string{"yaml", "json"} {
		for name, binary := range map[string]string{"etcd": programs.Peer, "ours": programs.Server} {
			t.Run(kind+" "+name, func(t *testing.T) {
				t.Parallel()
				peer, client, secure := "http://"+Address(t), "http://"+Address(t), "https://"+Address(t)
				text := fmt.Sprintf(`name: 'from-file'
data-dir: data
wal-dir:
snapshot-count: 5000
heartbeat-interval: 50
election-timeout: 500
quota-backend-bytes: 0
listen-peer-urls: %s
listen-client-urls: %s,%s
max-snapshots: 5
cors:
initial-advertise-peer-urls: %s
advertise-client-urls: %s
discovery:
initial-cluster: from-file=%s
initial-cluster-token: 'tests'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
watch-progress-notify-interval: 600000000000
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: true
peer-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
self-signed-cert-validity: 1
log-level: info
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: "1"
`, peer, client, secure, peer, client, peer)
				if kind == "json" {
					text = fmt.Sprintf(`{"name":"from-file","data-dir":"data","listen-peer-urls":%q,"listen-client-urls":%q,"initial-advertise-peer-urls":%q,"advertise-client-urls":%q,
"initial-cluster":"from-file=%s","heartbeat-interval":50,"election-timeout":500,"snapshot-count":5000,"enable-pprof":true,"client-transport-security":{"auto-tls":true}}`,
						peer, client+","+secure, peer, client, peer)
				}
				folder := t.TempDir()
				file := filepath.Join(folder, "settings")
				Must(t, os.WriteFile(file, []byte(text), 0o600))
				program, err := filepath.Abs(binary)
				Must(t, err)
				command := exec.Command(program, "--config-file", file, "--name=from-flag")
				command.Env = append(os.Environ(), "ETCD_NAME=from-variable", "ETCD_ELECTION_TIMEOUT=2000")
				command.Dir = folder
				var log Log
				command.Stdout, command.Stderr = &log, &log
				command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
				Must(t, command.Start())
				defer func() {
					command.Process.Kill()
					command.Wait()
					if t.Failed() {
						t.Log(log.Tail(40))
					}
				}()
				for _, url := range []string{client + "/health", secure + "/health", client + "/debug/pprof/"} {
					Eventually(t, ReadyLimit, url, func() error {
						reply, err := overHTTP1().Get(url)
						if err != nil {
							return err
						}
						reply.Body.Close()
						if reply.StatusCode != http.StatusOK {
							return Wanted("%s", reply.Status)
						}
						return nil
					})
				}
				for _, wanted := range []string{`"name":"from-file"`, `"election-timeout":"500ms"`, `"snapshot-count":5000`} {
					if !strings.Contains(log.Text(), wanted) {
						t.Errorf("not in the log: %s", wanted)
					}
				}
				if _, err := os.Stat(filepath.Join(folder, "data", "member")); err != nil {
					t.Error(err)
				}
			})
		}
	}
}
