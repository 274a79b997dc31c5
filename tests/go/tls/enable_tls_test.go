package tls

import (
	"context"
	"fmt"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// Members move from http to https one by one, as etcd's manual has it: the URL first, then the restart. Whoever has not moved
// yet trusts no authority, so that it cannot connect to those that have.
func TestMembersMoveToTLSOneByOne(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		c := StartCluster(t, binary, 3)
		for number, s := range c.Members {
			client := Client(t, c.Members...)
			list, err := client.MemberList(within(t))
			if err != nil {
				t.Fatal(err)
			}
			for _, member := range list.Members {
				if member.Name != s.Name {
					continue
				}
				url := "https://" + strings.TrimPrefix(s.PeerURL, "http://")
				// Real etcd loses a change that it is asked for while a member connects anew.
				Eventually(t, 2*ReadyLimit, "the new URL of "+s.Name, func() error {
					ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
					defer cancel()
					_, err := client.MemberUpdate(ctx, member.ID, []string{url})
					return err
				})
			}
			s.CloseConn()
			s.Kill()
			own := authority.Issue(s.Name, For(strings.TrimPrefix(s.PeerURL, "http://"), "127.0.0.1:1"))
			s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-trusted-ca-file", authority.File)
			c.Start(s)
			s.AwaitReady()
			if _, err := Client(t, s).Put(within(t), fmt.Sprint("moved/", number), s.Name); err != nil {
				t.Errorf("through %s after its restart: %v", s.Name, err)
			}
		}
		c.Equal()
	})
}
