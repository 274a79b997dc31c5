package etcdctl

// These tests cover the names of members and keys on the command line: in commands, and in a shell's completion.

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// offers returns the words that `quorate` offers to a shell at the end of a line, followed by the directive.
func offers(t *testing.T, line string) string {
	t.Helper()
	return strings.Join(strings.Fields(says(t, "__completeNoDesc "+line, 0)), " ")
}

func expectOffers(t *testing.T, start string, expected map[string]string) {
	t.Helper()
	for line, words := range expected {
		if got := offers(t, start+line); got != words {
			t.Errorf("%q is completed with %q, not %q", line, got, words)
		}
	}
}

func TestMembersAreTakenByName(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 2, "--strict-reconfig-check=false", "--enable-v2")
	stays, goes := c.Followers()[0], c.Leader()
	ctl := fmt.Sprintf("ctl --command-timeout=30s --endpoints=%s,%s ", stays.ClientURL, goes.ClientURL)
	id := func(member *Server) string {
		status, err := member.Status()
		Must(t, err)
		return fmt.Sprintf("%x", status.Header.MemberId)
	}
	staysID, goesID := id(stays), id(goes)

	added, err := Client(t, stays).MemberAddAsLearner(t.Context(), []string{"http://" + Address(t)})
	Must(t, err)
	unstarted := fmt.Sprintf("%x", added.Member.ID)
	sorted := func(words ...string) string { return strings.Join(slices.Sorted(slices.Values(words)), " ") + " :4" }
	expectOffers(t, ctl, map[string]string{
		"member remove ":                  sorted(stays.Name, goes.Name, unstarted),
		"member remove " + goesID[:8]:     sorted(goesID),
		"member remove " + goesID + " ":   ":4",
		"member promote ":                 sorted(unstarted),
		"move-leader ":                    sorted(stays.Name, goes.Name),
		"member keep " + stays.Name + " ": sorted(goes.Name),
	})

	// The unstarted member has an empty name, which an empty word must not select.
	says(t, ctl+"member remove ", 128, "no member has the name", unstarted+" (not started)")
	says(t, ctl+"move-leader nosuch", 128, stays.Name+" ("+staysID+")")
	says(t, ctl+"member remove "+unstarted, 0)

	says(t, ctl+"member promote "+goes.Name, 1, "can only promote a learner")
	says(t, ctl+"member update "+goes.Name+" --peer-urls="+goes.PeerURL, 0, goesID+" updated")
	says(t, "ctl --v2 --endpoints="+stays.ClientURL+" member update "+goes.Name+" "+goes.PeerURL, 0, goesID)
	says(t, ctl+"member replace "+goes.Name+" new --peer-urls="+stays.PeerURL, 1, "belongs to member "+staysID)
	says(t, ctl+"member replace "+goes.Name+" "+goes.Name+" --resume --peer-urls="+goes.PeerURL, 128, "Give the ID")
	says(t, ctl+"move-leader "+stays.Name, 0, "to "+staysID)
	says(t, ctl+"member remove "+goes.Name, 0, goesID+" removed")

	// A replacement can be resumed after the old member's name has left the list.
	alone := "ctl --command-timeout=30s --endpoints=" + stays.ClientURL + " member replace " + goes.Name + " " + stays.Name
	says(t, alone+" --resume --peer-urls="+stays.PeerURL, 0)
	says(t, alone+" --resume --peer-urls="+goes.PeerURL, 128, "no member has the name")
}

func TestKeysAreCompleted(t *testing.T) {
	t.Parallel()
	server := Single(t, Programs(t).Server)
	client := Client(t, server)
	keys := []string{"app", "app/db/host", "app/db/port", "app/log", "app/$(true)", "apple", "many/b", "zoo/"}
	for number := range 700 {
		keys = append(keys, fmt.Sprintf("many/a%03d", number))
	}
	for batch := range slices.Chunk(keys, 100) {
		var puts []clientv3.Op
		for _, key := range batch {
			puts = append(puts, clientv3.OpPut(key, "v"))
		}
		_, err := client.Txn(t.Context()).Then(puts...).Commit()
		Must(t, err)
	}

	ctl := "ctl --command-timeout=30s --endpoints=" + server.ClientURL + " "
	expectOffers(t, ctl, map[string]string{
		"get ":                    "app app/ apple many/ zoo/ :6",
		"del --prefix app/":       "app/db/ app/log :6",
		"history app/db/h":        "app/db/host :4",
		"get zoo/":                "zoo/ :6",
		"put app/log ":            ":4",
		"config apply app/d":      "app/db/ :6",
		"config apply app/db/ ":   ":0",
		"--user=no-password get ": ":4",
	})

	// Without the last key, a shell would complete to many/a.
	if cut := offers(t, ctl+"get many/"); !strings.HasSuffix(cut, " many/b :4") || strings.Contains(cut, "many/a699") {
		t.Error(cut)
	}
	if got := offers(t, "ctl --endpoints="+Address(t)+" get "); got != ":4" {
		t.Error(got)
	}
	if got, err := calledAs(t, "etcdctl", "__complete --endpoints="+server.ClientURL+" get ").Output(); err != nil || string(got) != ":4\n" {
		t.Errorf("etcdctl offers %q, %v", got, err)
	}
}

func TestFlagsOfRecoverAreCompleted(t *testing.T) {
	t.Parallel()
	expectOffers(t, "recover ", map[string]string{
		"--dri": "--drill :4", "--yes --u": "--undo :4", "--fe": "--fence :4", "--fence=": ":4", "--to ": ":4",
		"--from=/": ":0", "--config-file ": ":0", "--data-d": "--data-dir :4",
	})

	offered := strings.Fields(offers(t, "recover --"))
	for line := range strings.Lines(says(t, "recover --help", 0, "\n  --")) {
		if flag, _, _ := strings.Cut(strings.TrimSpace(line), " "); strings.HasPrefix(line, "  --") {
			if name, _, _ := strings.Cut(flag, "="); !slices.Contains(offered, name) {
				t.Errorf("%s is in the help, but is not offered", name)
			}
		}
	}
}
