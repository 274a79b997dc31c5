package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// furnish gives a cluster the configuration, services, locks and users of a small shop.
func furnish(t *testing.T, client *clientv3.Client) {
	for _, pool := range []int{10, 20, 40} {
		put(t, client, "config/shop/database", fmt.Sprintf(`{"host":"db.internal","port":5432,"pool":%d}`, pool))
	}
	for name, value := range map[string]string{"currency": "EUR", "log-level": "info", "timeout": "5s", "features/search": "on", "features/wishlist": "off"} {
		put(t, client, "config/shop/"+name, value)
	}

	for number := range 6 {
		lease, err := client.Grant(within(t), 3600)
		Must(t, err)
		key := fmt.Sprintf("services/%s/host-%d", []string{"api", "web"}[number%2], number)
		put(t, client, key, fmt.Sprintf(`{"Addr":"10.0.1.%d:8080","Tags":["v2"]}`, 10+number), clientv3.WithLease(lease.ID))
		if number < 2 {
			claim(t, client, "locks/billing", lease.ID, "")
		}
	}
	put(t, client, "failing-checks/services/mail/host-7", `{"Instance":{"Addr":"10.0.1.17:25"},"Reason":"connection refused","Since":"2026-12-24T10:15:00Z"}`)

	addUser(t, client, "deploy", "config/", "config0", mayReadWrite)
	addUser(t, client, "shop", "config/shop/", "config/shop0", mayRead)
	addUser(t, client, "registry", "services/", "services0", mayReadWrite)
}

// trade reads and writes keys at all members, at a rate that rises and falls, until the caller stops it.
func trade(t *testing.T, c *Cluster) (stop func()) {
	var clients []*clientv3.Client
	for _, member := range c.Members {
		clients = append(clients, Client(t, member))
	}
	ctx, stop := context.WithCancel(context.Background())
	t.Cleanup(stop)

	began := time.Now()
	go func() {
		for number := 0; ctx.Err() == nil; number++ {
			client := clients[number%len(clients)]
			client.Put(ctx, fmt.Sprintf("orders/%04d", number%5000), "paid")
			client.Get(ctx, "config/shop/", clientv3.WithPrefix())
			time.Sleep(time.Duration(50+15*math.Sin(time.Since(began).Minutes()*3)) * time.Millisecond)
		}
	}()
	return stop
}

// TestATour visits every page at two widths, as root and as a user with one prefix. No page scrolls sideways, and no
// box hides rows without a hint.
//
// With DASHBOARD_PICTURES it keeps a picture of each page, and those of the manual, whose names begin with "dashboard".
// DASHBOARD_SECONDS fills the charts for that long first, and DASHBOARD_BACKUP names an empty directory for the backup.
// To renew the manual's pictures, run this on a quiet machine:
//
//	mkdir /tmp/pictures /tmp/backup
//	DASHBOARD_PICTURES=/tmp/pictures DASHBOARD_BACKUP=/tmp/backup DASHBOARD_SECONDS=310 cargo xtask test dashboard TestATour
//	cp /tmp/pictures/dashboard*.png docs/pictures/
func TestATour(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3, "--bcrypt-cost=4")
	home := c.Members[0]
	furnish(t, Client(t, home))
	shell(t, home, "", "quorate ctl backup start "+cmp.Or(os.Getenv("DASHBOARD_BACKUP"), t.TempDir()))

	// The browser idles while the members measure, because its work would show in their latencies.
	p := openAt(t, "about:blank")
	stopTrade := func() {}
	if seconds := Setting(t, "DASHBOARD_SECONDS", 0); seconds > 0 {
		stopTrade = trade(t, c)
		time.Sleep(time.Duration(seconds) * time.Second)
	}
	do(p, chromedp.Navigate(home.ClientURL+"/dashboard#cluster?range=5"))

	// The manual's pictures are as high as their content, up to the events of the cluster page.
	portray := func(name, last string) {
		if os.Getenv("DASHBOARD_PICTURES") != "" {
			do(p, chromedp.EmulateViewport(1280, 900))
			bottom := do(p, chromedp.Evaluate[int64](fmt.Sprintf("Math.round(document.querySelector(%q).getBoundingClientRect().bottom) + 12", last)))
			do(p, chromedp.EmulateViewport(1280, bottom))
			p.keep(name, do(p, chromedp.CaptureScreenshot()))
		}
	}
	p.await("#state", "healthy")
	p.await("#facts", "running")
	p.awaitTrue("[...members.values()].every(seen => seen.last && seen.samples.at(-1)?.to === seen.last.at)")
	portray("dashboard", "section:has(#charts)")
	p.visit("#backup")
	p.await("#restore", "quorate recover")
	portray("dashboard-backup", "section:has(#backup-command)")
	p.visit("#keys?prefix=config/shop/&key=config/shop/database")
	p.await("#history", "Compare")
	portray("dashboard-keys", "#key")

	// The load has no user, so authentication would refuse all of its requests.
	stopTrade()
	enableAuth(t, home)
	pages := []struct{ name, place, asRoot, asShop string }{
		{"cluster", "#cluster", "Recent events", "leader"},
		{"keys", "#keys?prefix=config/shop/&key=config/shop/database", "Compare", "Compare"},
		{"leases", "#leases", "services/web/host-5", "Permission denied"},
		{"services", "#services?under=services/", "all instances failing", "Permission denied"},
		{"clients", "#clients", "Disconnect", "Only a user"},
		{"users", "#users?access=config/shop/database", "2 users can write", "You cannot write"},
		{"backup", "#backup", "quorate recover", "Only a user"},
	}
	for _, user := range []string{"root", "shop"} {
		p.logInAs(user)
		for _, page := range pages {
			p.visit(page.place)
			p.await("main", map[string]string{"root": page.asRoot, "shop": page.asShop}[user])

			for _, width := range []int64{1280, 390} {
				do(p, chromedp.EmulateViewport(width, 800))
				p.awaitTrue("document.documentElement.scrollWidth === document.documentElement.clientWidth")
				p.awaitTrue(`[...document.querySelectorAll(".scroll")].every(box => box.scrollWidth <= box.clientWidth + 1 &&
					(box.scrollHeight <= box.clientHeight + 2 || /more row/.test(box.nextSibling.innerText) && box.nextSibling.checkVisibility()))`)
				p.photograph(fmt.Sprintf("tour-%s-%s-%d", user, page.name, width))
			}
		}
		p.press("Log out")
	}
}
