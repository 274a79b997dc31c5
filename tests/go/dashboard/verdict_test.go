package dashboard

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// header is the answer from which the page draws its header.
type header struct {
	Verdict, Summary, Tone string
	Findings               []struct {
		Text     string
		Commands []string
	}
}

func (h header) commands() (all []string) {
	for _, finding := range h.Findings {
		all = append(all, finding.Commands...)
	}
	return all
}

// awaitHeader waits until a member's answer has this summary, and all of the phrases.
func awaitHeader(t *testing.T, s *Server, token, summary string, phrases ...string) (h header) {
	t.Helper()
	Eventually(t, callLimit, "the header", func() error {
		_, text := send(t, s, "GET", "/dashboard/health", token, "")
		h = header{}
		if json.Unmarshal([]byte(text), &h) != nil || h.Summary != summary {
			return Wanted("%s", text)
		}
		for _, phrase := range phrases {
			if !strings.Contains(text, phrase) {
				return Wanted("%q in %s", phrase, text)
			}
		}
		return nil
	})
	return h
}

// agree waits for a header, and until `ctl health` prints its verdict, its summary, its findings and their commands.
func agree(t *testing.T, s *Server, summary string, phrases ...string) (h header) {
	t.Helper()
	Eventually(t, callLimit, "the same verdict", func() error {
		h = awaitHeader(t, s, "", summary, phrases...)
		wanted := append(h.commands(), "cluster is "+h.Verdict+"\n")
		if summary != "healthy" {
			wanted = append(wanted, "Summary: "+summary+"\n")
		}
		for _, finding := range h.Findings {
			wanted = append(wanted, finding.Text[1:len(finding.Text)-1])
		}

		said := shell(t, s, "", "quorate ctl health --cluster --command-timeout=2s || true")
		for _, text := range wanted {
			if !strings.Contains(said, text) {
				return Wanted("%q in:\n%s", text, said)
			}
		}
		return nil
	})
	return h
}

func TestTheHeaderAndCtlHealthAgreeOnLostMembers(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3)
	leader, followers := c.Leader(), c.Followers()
	if h := agree(t, leader, "healthy"); h.Tone != "good" {
		t.Errorf("%+v", h)
	}
	followers[0].Kill()
	if h := agree(t, leader, "1 of 3 unreachable", followers[0].Name+" is unreachable"); h.Verdict != "degraded" {
		t.Errorf("%+v", h)
	}
	if said := shell(t, leader, "", "quorate ctl health"); !strings.Contains(said, "no connection to member "+followers[0].Name) {
		t.Errorf("a check of one endpoint hides the lost member: %s", said)
	}
	followers[1].Kill()
	if h := agree(t, leader, "no leader"); h.Verdict != "unhealthy" || h.Tone != "bad" {
		t.Errorf("%+v", h)
	}
}

func TestTheRemedyForAFullStoreBringsWritesBack(t *testing.T) {
	for _, sticky := range []string{"false", "true"} {
		t.Run("sticky="+sticky, func(t *testing.T) {
			s := Single(t, Programs(t).Server, "--quota-backend-bytes=2000000", "--quorate-sticky-nospace="+sticky)
			client, value := Client(t, s), strings.Repeat("v", 100_000)
			for number := 0; ; number++ {
				if _, err := client.Put(within(t), fmt.Sprint("big/", number), value); err != nil {
					break
				}
			}
			_, err := client.Delete(within(t), "big/", clientv3.WithPrefix())
			Must(t, err)

			commands := agree(t, s, "alarm", "m0 has a NOSPACE alarm").commands()
			stranger := Single(t, Programs(t).Server)
			if said := shell(t, stranger, "", "! "+commands[0]); !strings.Contains(said, "Nothing was changed") {
				t.Errorf("at another cluster: %s", said)
			}
			for _, command := range commands {
				shell(t, s, "", command)
			}
			agree(t, s, "healthy")
			put(t, client, "big/again", value)
		})
	}
}

func TestTheRemediesForABackupMakeItRunAgain(t *testing.T) {
	s := Single(t, Programs(t).Server)
	directory := filepath.Join(t.TempDir(), "anna's backup")
	Must(t, os.Mkdir(directory, 0o700))
	shell(t, s, "", fmt.Sprintf("quorate ctl backup start %q", directory))
	p := open(t, s, "#backup")
	awaitUploads := func() {
		t.Helper()
		Eventually(t, callLimit, "a sound backup", func() error {
			if said := shell(t, s, "", "quorate ctl backup status || true"); !strings.Contains(said, "Can be restored") {
				return Wanted("%s", said)
			}
			return nil
		})
		agree(t, s, "healthy")
	}
	follow := func(h header) {
		t.Helper()
		if len(h.commands()) == 0 {
			t.Fatalf("%+v", h)
		}
		p.await("main", h.commands()...)
		shell(t, s, "", strings.Join(h.commands(), " && "))
		awaitUploads()
	}
	awaitUploads()

	MoveAway(t, directory)
	put(t, Client(t, s), "key", "not uploaded")
	h := agree(t, s, "backup failing", "cannot upload")
	if h.Tone != "bad" {
		t.Errorf("%+v", h)
	}
	Must(t, os.Remove(directory))
	follow(h)

	shell(t, s, "", "quorate ctl backup stop")
	follow(agree(t, s, "healthy", "is stopped"))
}

func TestOnlyItsReadersSeeWhichPrefixIsFull(t *testing.T) {
	s := Single(t, Programs(t).Server, "--bcrypt-cost=4")
	client := Client(t, s)
	shell(t, s, "", "quorate ctl limit set prefix:tenant-a/ --keys=1")
	put(t, client, "tenant-a/key", "v")
	agree(t, s, "healthy", "tenant-a/", "is full")

	addUser(t, client, "anna", "b/", "b0", mayRead)
	addUser(t, client, "tenant", "tenant-a/", "tenant-a0", mayRead)
	enableAuth(t, s)
	awaitHeader(t, s, tokenOf(t, s, "root"), "healthy", "tenant-a/")
	awaitHeader(t, s, tokenOf(t, s, "tenant"), "healthy", "tenant-a/")
	if h := awaitHeader(t, s, tokenOf(t, s, "anna"), "healthy"); len(h.Findings) > 0 {
		t.Errorf("%+v", h)
	}
	if status, text := send(t, s, "GET", "/dashboard/health", "", ""); status != 401 {
		t.Errorf("without a login: %d, %s", status, text)
	}
}
