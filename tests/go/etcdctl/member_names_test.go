package etcdctl

// These tests cover the names of members on the command line: in commands, and in a shell's completion.

import (
	"fmt"
	"slices"
	"strings"
	"testing"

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
