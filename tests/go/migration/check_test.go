package migration

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestCheckMigration(t *testing.T) {
	t.Parallel()
	onReleases(t, Releases(t)[:4:4], func(t *testing.T, etcd string) {
		c := StartCluster(t, etcd, 3)
		leader, follower := c.Leader(), c.Followers()[0]
		link := filepath.Join(t.TempDir(), "quorate")
		Must(t, os.Symlink(Programs(t).Control, link))
		words := []string{"ctl", "--endpoints", leader.ClientURL, "check", "migration"}

		if said := Succeed(t, "", link, words...); !strings.Contains(said, " and "+leader.Name+" with SIGKILL") {
			t.Errorf("a healthy cluster: %s", said)
		}
		follower.Kill()
		if got := RunTool(t, "", link, words...); got.Code != 1 || !strings.Contains(got.Stdout, "Start "+follower.Name) {
			t.Errorf("a cluster without a member: %+v", got)
		}
	})
}
