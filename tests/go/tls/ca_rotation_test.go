package tls

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	. "quorate/tests/harness"
)

const sharedWarning = "one CA signs for clients and members"

// These are the steps of CHANGELOG.md for users of make.sh. The members read their files in the folder itself.
func TestMembersGetAnAuthorityOfTheirOwnWithoutAnOutage(t *testing.T) {
	onlyOnQuorate(t)
	c, pki := ofMakeScript(t)
	health := func() string {
		return mustRun(t, "ctl", "health", "--cluster", "--endpoints", c.Members[0].ClientURL,
			"--cacert", pki+"/ca.crt", "--cert", pki+"/client/client.crt", "--key", pki+"/client/client.key")
	}
	if said := health(); strings.Count(said, sharedWarning) != 1 || !strings.Contains(c.Members[0].LogText(), sharedWarning) {
		t.Errorf("the log or this does not warn once: %s", said)
	}

	// A restart may fail the calls at that member, so the cluster counts as down if a write fails at all members.
	var writing sync.WaitGroup
	running, stop := context.WithCancel(t.Context())
	defer writing.Wait()
	defer stop()
	client := Client(t, c.Members...)
	writing.Go(func() {
		for failures := 0; running.Err() == nil; {
			limited, cancel := context.WithTimeout(running, CallLimit)
			_, err := client.Put(limited, "key", "value")
			cancel()
			if failures++; err == nil {
				failures = 0
			} else if failures > len(c.Members) {
				t.Errorf("an outage: %v", err)
				return
			}
		}
	})
	restartAll := func() {
		for _, s := range c.Members {
			s.CloseConn()
			s.Signal(os.Interrupt)
			s.AwaitExit(ReadyLimit)
			s.AddFlags("--peer-trusted-ca-file", filepath.Join(pki, s.Name, "peer-ca.crt"))
			s.Start(listOf(c.Members...), "auto")
			s.AwaitReady()
		}
	}

	mustRun(t, "cert", "authority", "add", pki, "members")
	restartAll()
	if said, err := quorate(t, "cert", "authority", "retire", pki, "members"); err == nil {
		t.Fatalf("the old authority is retired while members need it: %s", said)
	}
	mustRun(t, "cert", "authority", "renew", pki, "members")
	mustRun(t, "cert", "authority", "retire", pki, "members")
	if said := health(); strings.Contains(said, "Warning") {
		t.Errorf("it still warns: %s", said)
	}

	restartAll()
	if reply, err := c.Members[0].HTTP().Get(c.Members[0].PeerURL + "/version"); err == nil {
		t.Errorf("the peer port answers a client with %s", reply.Status)
	}
}
