package dashboard

import (
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestAMemberThatRefusesWritesIsNotHealthy(t *testing.T) {
	directory := filepath.Join(t.TempDir(), "logs")
	Must(t, os.Mkdir(directory, 0o700))
	s := Single(t, Programs(t).Server, "--quorate-audit-log="+directory+"/audit.log", "--quorate-audit-on-full=refuse")
	p := open(t, s, "")
	p.await("#state", "healthy")

	Must(t, os.Rename(directory, directory+".away"))
	// The line of this write is the first that fails, unless that of the start was.
	Client(t, s).Put(within(t), "k", "v")
	p.await("#state", "1 of 1 cannot write")
	p.await("#warnings", "m0 cannot write", "audit log")
	p.photograph("cannot-write")

	Must(t, os.Rename(directory+".away", directory))
	p.await("#state", "healthy")
}

// TestTheHeaderOffersRemedies runs the commands that the page shows.
func TestTheHeaderOffersRemedies(t *testing.T) {
	s := Single(t, Programs(t).Server, "--quota-backend-bytes=2000000")
	client, value := Client(t, s), strings.Repeat("v", 100_000)
	p := open(t, s, "#keys")
	follow := func(notice string) {
		t.Helper()
		script := fmt.Sprintf("[...document.querySelectorAll(%q)].map(code => code.textContent).join(' && ')", notice+" .command code")
		shell(t, s, "", do(p, chromedp.Evaluate[string](script)))
		p.await("#state", "healthy")
	}

	for number := 0; ; number++ {
		if _, err := client.Put(within(t), fmt.Sprint("big/", number), value); err != nil {
			break
		}
	}
	_, err := client.Delete(within(t), "big/", clientv3.WithPrefix())
	Must(t, err)
	p.await("#state.bad", "alarm")
	p.await("#alarms", "NOSPACE", "compaction")
	p.photograph("full")
	follow("#alarms")
	put(t, client, "small", "v")

	directory := filepath.Join(t.TempDir(), "backup")
	Must(t, os.Mkdir(directory, 0o700))
	shell(t, s, "", "quorate ctl backup start "+directory)
	p.press("Backup")
	p.await("#restore", "quorate recover")
	MoveAway(t, directory)
	put(t, client, "small", "not uploaded")
	p.await("#state.bad", "backup failing")
	p.await("#failure", "backup start")
	p.photograph("backup-failing")
	Must(t, os.Remove(directory))
	follow("#failure")
}

// TestAnOldVerdictIsNotShown withholds the verdict, while all other calls work.
func TestAnOldVerdictIsNotShown(t *testing.T) {
	s, front := Single(t, Programs(t).Server), newDoor(t, httptest.NewServer)
	front.leadTo(s)
	p := openAt(t, front.URL+"/dashboard")
	p.await("#state", "healthy")
	front.withhold("/dashboard/health")
	p.await("#state.warn", "health unknown")
	p.await("#members", "unknown")
	front.withhold("")
	p.await("#state", "healthy")
}

func TestADisplacedMemberIsShownAsFailed(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3)
	s := c.Followers()[0]
	p := open(t, c.Leader(), "")
	do(p, chromedp.EmulateViewport(1280, 900))
	p.await("#state", "healthy")
	p.awaitTrue(`/Timeline [0-9a-f]{16}$/.test($("cluster-name").textContent)`)

	Must(t, os.RemoveAll(s.DataDir))
	s.AwaitLog("this member withdraws from its clients, so that they use the other members")
	shown := func() {
		p.await("#members .pill.bad", "displaced")
		p.await("#warnings", s.Name+" is displaced, and takes no clients")
		p.await("#state", "1 of 3 unreachable")
	}
	shown()

	// A page that has never reached the member must not take it for one whose URLs only the browser cannot use.
	do(p, chromedp.Reload())
	shown()
	p.awaitTrue(`$("pause").offsetTop < $("state").offsetTop + $("state").offsetHeight`)

	p.click("#to-clients")
	p.await("#heaviest tr:last-child", "dashboard")
}

// TestPagesOfTheirOwn shows a cluster as healthy whose client URLs speak gRPC only.
func TestPagesOfTheirOwn(t *testing.T) {
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		s.PagesURL = "http://" + Address(t)
		s.AddFlags("--listen-client-http-urls=" + s.PagesURL)
	})
	p := open(t, c.Leader(), "")
	p.await("#state", "healthy")
	p.await("#members", "m0", "m1", "m2", "leader", "running; URLs unreachable")
	follower := c.Followers()[0]
	follower.Kill()
	p.await("#state", "1 of 3 unreachable")
}

// TestAMemberWhoseClientURLFailsIsNotHealthy leaves the member's peer port alone.
func TestAMemberWhoseClientURLFailsIsNotHealthy(t *testing.T) {
	front := newDoor(t, httptest.NewServer)
	c := StartClusterOf(t, Programs(t).Server, 2, func(s *Server) {
		if s.Name == "m1" {
			s.AddFlags("--advertise-client-urls=" + front.URL)
		}
	})
	front.leadTo(&Server{ClientURL: "http://" + Address(t)})
	p := open(t, c.Members[0], "")
	p.await("#state.warn", "1 of 2 unreachable")
	p.await("#warnings", "m1 is unreachable")
	front.leadTo(c.Members[1])
	p.await("#state", "healthy")
}
