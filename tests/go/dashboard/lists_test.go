package dashboard

import (
	"fmt"
	"slices"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// TestLists shares one member and one browser among its parts, because starting them takes most of the time.
func TestLists(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	browser := open(t, s, "#keys")
	part := func(name string, test func(t *testing.T, p *page)) {
		t.Run(name, func(t *testing.T) { test(t, &page{t, browser.ctx}) })
	}

	part("the list follows the cluster and keeps its length", func(t *testing.T, p *page) {
		putMany(t, client, "long/%03d", 250, "v")
		p.visit("#keys?prefix=long/&key=long/249")
		p.press("Show more")
		p.await("#keys", "249")
		p.press("Edit")
		p.press("Save")
		p.await("#key-note", "was saved")
		put(t, client, "long/last", "v")
		p.await("#keys", "000", "249", "last")
	})

	part("an undo command survives a reload", func(t *testing.T, p *page) {
		putMany(t, client, "undo/%d", 3, "v")
		putMany(t, client, "undo/leased-%d", 2, "v", clientv3.WithLease(grant(t, client, 1000)))
		p.visit("#keys?prefix=undo/")
		p.await("#keys", "leased-1")
		p.press("Delete prefix")
		p.await("#removal-summary", "5 keys", "2 have a lease and cannot be restored")
		p.press("Delete 5 keys")
		p.await("#result", "Deleted 5 keys")

		do(p, chromedp.Reload())
		p.await("#keys", "no keys")
		shell(t, s, "", p.command("#result"))
		p.awaitRows("#keys", "0", "1", "2")
		p.click("#result-close")
		do(p, chromedp.Reload())
		p.awaitRows("#keys", "0", "1", "2")
		p.awaitTrue("$('result').hidden")
	})

	part("all versions and all leases", func(t *testing.T, p *page) {
		for number := range 55 {
			put(t, client, "versions", fmt.Sprintf("value-%02d", number))
			grant(t, client, clientv3.LeaseID(number+1))
		}
		p.visit("#keys?key=versions")
		p.press("Show older versions")
		p.await("#history", "value-54", "value-00")
		current, err := client.Get(within(t), "versions")
		Must(t, err)
		_, err = client.Compact(within(t), current.Header.Revision)
		Must(t, err)
		p.awaitTrue("$('history').rows.length === 1")

		p.visit("#leases")
		p.press("Show more")
		p.awaitTrue("$('leases').rows.length === 56 && $('more-leases').hidden")
	})

	part("a lock leads to its lease", func(t *testing.T, p *page) {
		claim(t, client, "locks/a", grant(t, client, 0xabc), "")
		p.visit("#services?under=locks/")
		p.press("0000000000000abc")
		p.await("#leases", "locks/a/abc", "Revoke")
	})

	part("equal counts are in the order of their names", func(t *testing.T, p *page) {
		p.visit("#clients?by=keys&last=hour")
		p.await("#heaviest", "versions")
		// A member lists equal counts in any order.
		names := do(p, chromedp.Evaluate[[]string](`showHeaviest([{ top: { entries: ["c", "a", "b"].map(name => ({ name: btoa(name), counts: { calls: "1" } })) } }]),
			[...$("heaviest").rows].map(row => row.cells[0].textContent)`))
		if !slices.IsSorted(names) {
			t.Errorf("the order is %q", names)
		}
	})

	part("events name the members", func(t *testing.T, p *page) {
		peer := "http://" + Address(t)
		_, err := client.MemberAddAsLearner(within(t), []string{peer})
		Must(t, err)
		p.visit("#cluster")
		p.await("#events", "Member at "+peer+" was added")
	})
}
