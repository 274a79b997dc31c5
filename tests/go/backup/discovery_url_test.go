package backup

import (
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestBracketsInADiscoveryURLAreRefused(t *testing.T) {
	p := newPlace(t)
	p.expect(RunTool(t, t.TempDir(), p.quorate, "server", "--discovery=http://127.0.0.1:9/<token>", "--listen-peer-urls=http://"+Address(t),
		"--listen-client-urls=http://"+Address(t), "--advertise-client-urls=http://127.0.0.1:9"), 1, "is no URL of the form")
}
