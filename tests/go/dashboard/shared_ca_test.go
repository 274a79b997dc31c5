package dashboard

import (
	"testing"

	. "quorate/tests/harness"
)

func TestASharedAuthorityIsShownWithItsRemedy(t *testing.T) {
	authority := NewAuthority(t, "both")
	s := NewServer(t, Programs(t).Server, "m0")
	own := authority.Issue(s.Name, For(s.Endpoint(), s.PeerURL[len("http://"):]))
	s.Secure(authority.Trusting(), "--cert-file", own.CertFile, "--key-file", own.KeyFile)
	s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-trusted-ca-file", authority.File)
	s.Start("", "new")
	s.AwaitReady()

	p := open(t, s, "")
	p.await("#warnings", "Member m0: one CA signs", "--peer-cert-allowed-cn")
	p.await("#state", "healthy")
	p.photograph("shared-authority")
}
