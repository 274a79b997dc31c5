package cluster

import (
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// Operators drive an upgrade and a downgrade by the versions that the members report.
func TestToTheNextReleaseAndBack(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		c := StartCluster(t, binary, 3, "--max-snapshots=3", "--v2-deprecation=write-only", "--downgrade-check-time=1s")
		restartAs := func(release string, members ...*Server) {
			for _, s := range members {
				s.CloseConn()
				s.Signal(syscall.SIGTERM)
				s.AwaitExit(ReadyLimit)
				if IsQuorate(t, binary) {
					s.AddFlags("--quorate-etcd-version=" + release)
				} else {
					s.Install(map[string]string{"3.7": binary, "3.8": Programs(t).Next}[release])
				}
				c.Start(s)
				s.AwaitReady()
			}
		}
		report := func(server, cluster string, downgrading bool, members ...*Server) {
			t.Helper()
			for _, s := range members {
				Eventually(t, 2*ReadyLimit, "the versions of "+s.Name, func() error {
					status, err := s.Status()
					if err != nil {
						return err
					}
					_, page := Page(t, s.ClientURL+"/version")
					if !strings.HasPrefix(status.Version, server) || status.StorageVersion != cluster ||
						status.DowngradeInfo.GetEnabled() != downgrading ||
						!strings.HasSuffix(page, fmt.Sprintf(`"etcdcluster":%q,"storage":%[1]q}`, cluster)) {
						return Wanted("%v %s", status, page)
					}
					return nil
				})
			}
		}
		downgrade := func(version string) error {
			request := &pb.DowngradeRequest{Action: pb.DowngradeRequest_ENABLE, Version: version}
			_, err := pb.NewMaintenanceClient(c.Leader().Conn()).Downgrade(within(t), request)
			return err
		}
		report("3.7", "3.7.0", false, c.Members...)
		restartAs("3.8", c.Members[:2]...)
		report("3.8", "3.7.0", false, c.Members[:2]...)
		restartAs("3.8", c.Members[2])
		report("3.8", "3.8.0", false, c.Members...)
		if err := downgrade("3.6"); err == nil || !strings.Contains(err.Error(), "invalid downgrade target version") {
			t.Errorf("two releases down: %v", err)
		}
		Must(t, downgrade("3.7"))
		report("3.8", "3.7.0", true, c.Members...)
		c.Members[0].AwaitLog("updated cluster version", "The server is ready to downgrade")
		restartAs("3.7", c.Members...)
		report("3.7", "3.7.0", false, c.Members...)
	})
}

// A member that was killed learns from its log that a version was named; until then it must not name one.
func TestAClustersVersionOutlivesAKill(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 1)
	s := c.Members[0]
	s.AwaitVersions()
	version := func() string {
		reply, err := s.HTTP().Get(s.ClientURL + "/version")
		if err != nil {
			return err.Error()
		}
		defer reply.Body.Close()
		page, _ := io.ReadAll(reply.Body)
		return string(page)
	}
	request := &pb.DowngradeRequest{Action: pb.DowngradeRequest_ENABLE, Version: "3.6"}
	if _, err := pb.NewMaintenanceClient(s.Conn()).Downgrade(within(t), request); err != nil {
		t.Fatal(err)
	}
	const lower = `"etcdcluster":"3.6.0"`
	Eventually(t, 2*ReadyLimit, "the lower version", func() error {
		if page := version(); !strings.Contains(page, lower) {
			return Wanted("%s in %s", lower, page)
		}
		return nil
	})
	s.Kill()
	s.CloseConn()
	c.Start(s)
	Eventually(t, ReadyLimit, "a version", func() error {
		page := version()
		if !strings.Contains(page, `"etcdcluster"`) || strings.Contains(page, "not_decided") {
			return Wanted("a version in %s", page)
		}
		if !strings.Contains(page, lower) {
			t.Fatalf("another version at first: %s", page)
		}
		return nil
	})
}
