package conformance

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	. "quorate/tests/harness"
)

func TestTheLastOfARepeatedKeyCounts(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		file := filepath.Join(t.TempDir(), "member.yaml")
		s := NewServer(t, binary, "m0", "--config-file", file)

		// If the two sections were merged, the missing certificate would end the start.
		text := "name: first\nsnapshot-count: many\npeer-transport-security: {cert-file: /missing, key-file: /missing}\n" +
			fmt.Sprintf("data-dir: %q\nlisten-client-urls: %s\nadvertise-client-urls: %[2]s\nlisten-peer-urls: %s\n", s.DataDir, s.ClientURL, s.PeerURL) +
			"name: last\nsnapshot-count: 100\npeer-transport-security: {auto-tls: false}\n"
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
