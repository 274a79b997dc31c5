package dashboard

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	. "quorate/tests/harness"
)

// grant creates a lease of 600 s with a chosen ID.
func grant(t *testing.T, client *clientv3.Client, id clientv3.LeaseID) clientv3.LeaseID {
	t.Helper()
	_, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseGrant(within(t), &pb.LeaseGrantRequest{ID: int64(id), TTL: 600})
	Must(t, err)
	return id
}

// claim joins the queue of a lock or an election, and returns the fencing token.
func claim(t *testing.T, client *clientv3.Client, name string, lease clientv3.LeaseID, proposal string) int64 {
	t.Helper()
	reply, err := client.Put(within(t), fmt.Sprintf("%s/%x", name, lease), proposal, clientv3.WithLease(lease))
	Must(t, err)
	return reply.Header.Revision
}

// putMany writes keys whose names are a format with the numbers from 0 to count-1.
func putMany(t *testing.T, client *clientv3.Client, format string, count int, value string, options ...clientv3.OpOption) {
	t.Helper()
	var puts []clientv3.Op
	for i := range count {
		puts = append(puts, clientv3.OpPut(fmt.Sprintf(format, i), value, options...))
	}
	for batch := range slices.Chunk(puts, 100) {
		_, err := client.Txn(within(t)).Then(batch...).Commit()
		Must(t, err)
	}
}

// awaitRows waits until a table has exactly these rows. In a row, "TIME" stands for the time left of a lease of 600 s.
func (p *page) awaitRows(table string, rows ...string) {
	p.t.Helper()
	script := fmt.Sprintf(`[...document.querySelector(%q).rows].map(row => row.innerText.replace(/\s+/g, " ").trim())`, table)
	timeLeft := regexp.MustCompile(`(5\d\d|600) of 600 s$`)

	Eventually(p.t, callLimit, "the rows of "+table, func() error {
		shown := do(p, chromedp.Evaluate[[]string](script))
		for i, row := range shown {
			shown[i] = timeLeft.ReplaceAllString(row, "TIME")
		}
		if !slices.Equal(shown, rows) {
			return Wanted("the table shows\n%s\nand not\n%s", strings.Join(shown, "\n"), strings.Join(rows, "\n"))
		}
		return nil
	})
}

func (p *page) narrowTo(prefix string) {
	p.t.Helper()
	p.submit("#scan", map[string]string{"#under": prefix})
}

// TestServicesAndLocks shares one member and one browser among its parts, because starting them takes most of the time.
func TestServicesAndLocks(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	browser := open(t, s, "#services")
	browser.awaitRows("#instances", "no services")
	browser.awaitRows("#claims", "no locks or elections")

	// These IDs are equal as JavaScript numbers. Their keys sort in the opposite order of their use below.
	first, second, third := grant(t, client, math.MaxInt64), grant(t, client, math.MaxInt64-1), grant(t, client, math.MaxInt64-2)
	const address = `{"Op":0,"Addr":"10.0.0.7:80","Metadata":null}`
	part := func(name string, test func(t *testing.T, p *page)) {
		t.Run(name, func(t *testing.T) { test(t, &page{t, browser.ctx}) })
	}

	part("instances", func(t *testing.T, p *page) {
		put(t, client, "/skydns/local/db/a", `{"host":"fd00::1","port":5432}`, clientv3.WithLease(second))
		put(t, client, "/skydns/local/db/b", `{"host":"10.0.0.9"}`)
		put(t, client, "my_app/settings/db", `{"host":"not-an-instance"}`)
		put(t, client, "my_app/settings/cache", `{"host":"cache.internal","port":6379}`)
		put(t, client, "my_app/settings/http", `{"Addr":":8080","ReadTimeout":5}`)
		put(t, client, "my_app/settings/broken", `{"Addr":`)
		put(t, client, "my_app/web/host-7", address, clientv3.WithLease(first))
		claim(t, client, "services/api", third, address)

		p.press("Go")
		web := "my_app/web 1 instance host-7 10.0.0.7:80 7fffffffffffffff TIME"
		p.awaitRows("#instances",
			"/skydns/local/db 2 instances a [fd00::1]:5432 7ffffffffffffffe TIME",
			"b 10.0.0.9 no lease",
			web,
			"services/api 1 instance 7ffffffffffffffd 10.0.0.7:80 7ffffffffffffffd TIME")
		p.awaitRows("#claims", "no locks or elections")

		p.press("my_app/web")
		p.awaitRows("#instances", web)
		p.awaitTrue("location.hash === '#services?under=my_app/web/'")
		p.press("host-7")
		p.await("#value", "10.0.0.7:80")
		p.press("Services and locks")
		p.awaitRows("#instances", web)
	})

	part("tags and failing checks", func(t *testing.T, p *page) {
		const tagged = `{"Addr":"10.0.0.7:80","Tags":["canary","v2"],"Metadata":{"zone":"<b>"}}`
		put(t, client, "shop/web/a", tagged)
		put(t, client, "failing-checks/shop/web/b", `{"Instance":`+tagged+`,"Reason":"<i>disk full","Since":"2026-01-02T03:04:05Z"}`)
		put(t, client, "failing-checks/shop/mail/c", `{"Instance":{"Addr":"10.0.0.8:25"},"Reason":"refused","Since":"now"}`)
		put(t, client, "failing-checks/other/web/c", "junk")
		put(t, client, "shop/zone/leased", `{"host":"10.0.0.1","port":53}`, clientv3.WithLease(first))
		put(t, client, "shop/zone/static", `{"host":"10.0.0.2","port":53}`)

		p.narrowTo("shop/")
		p.awaitRows("#instances",
			"shop/mail 1 failing all instances failing",
			"shop/web 1 instance 1 more failing a 10.0.0.7:80 tags: canary, v2 zone=<b> no lease",
			"shop/zone 2 instances leased 10.0.0.1:53 7fffffffffffffff TIME",
			"static 10.0.0.2:53 no lease")
		p.awaitRows("#failing",
			"shop/mail/c 10.0.0.8:25 refused since now",
			"shop/web/b 10.0.0.7:80 tags: canary, v2 zone=<b> <i>disk full since 2026-01-02T03:04:05Z")
		p.photograph("failing-checks")

		for _, prefix := range []string{"failing-checks/", "shop/"} {
			_, err := client.Delete(within(t), prefix, clientv3.WithPrefix())
			Must(t, err)
		}
		p.awaitTrue("document.querySelector('#failing-section').hidden")
	})

	part("the next leader of an election", func(t *testing.T, p *page) {
		session, err := concurrency.NewSession(client, concurrency.WithLease(grant(t, client, 0xabc)))
		Must(t, err)
		defer session.Orphan()
		election := concurrency.NewElection(session, "turns/boss")
		Must(t, election.Campaign(within(t), "anna"))
		next := claim(t, client, "turns/boss", first, "bert")
		claim(t, client, "turns/boss", second, "carl")
		lock := fmt.Sprintf("turns/lock lock, 2 clients holder %d 7fffffffffffffff TIME", claim(t, client, "turns/lock", first, ""))
		claim(t, client, "turns/lock", grant(t, client, -5), "")
		put(t, client, "turns/other/abc", "", clientv3.WithLease(first))

		p.narrowTo("turns/")
		p.awaitRows("#claims",
			fmt.Sprintf("turns/boss election, 3 clients leader anna %d 0000000000000abc TIME", election.Rev()),
			"waiting bert 7fffffffffffffff TIME",
			"waiting carl 7ffffffffffffffe TIME",
			lock, "waiting -000000000000005 TIME")
		p.photograph("locks")

		// The page finds the next leader by itself.
		Must(t, election.Resign(within(t)))
		p.awaitRows("#claims",
			fmt.Sprintf("turns/boss election, 2 clients leader bert %d 7fffffffffffffff TIME", next),
			"waiting carl 7ffffffffffffffe TIME",
			lock, "waiting -000000000000005 TIME")
	})

	part("other kinds", func(t *testing.T, p *page) {
		claim(t, client, "kinds/barrier/waiters", first, "")
		put(t, client, "kinds/blocked/state", "older")
		claim(t, client, "kinds/blocked", first, "")
		read := claim(t, client, "kinds/rw/read", first, "")
		claim(t, client, "kinds/rw/read", second, "")
		claim(t, client, "kinds/rw/write", third, "")
		claim(t, client, "kinds/rw/read", grant(t, client, 7), "")
		put(t, client, "kinds/slots/limit", "2")
		permit := claim(t, client, "kinds/slots/holders", first, "")
		claim(t, client, "kinds/slots/holders", second, "")
		claim(t, client, "kinds/slots/holders", third, "")

		p.narrowTo("kinds/")
		p.awaitRows("#claims",
			"kinds/barrier double barrier, 1 client participant 7fffffffffffffff TIME",
			"kinds/blocked lock, 1 client Blocked by the older key kinds/blocked/state waiting 7fffffffffffffff TIME",
			fmt.Sprintf("kinds/rw read-write lock, 4 clients reader %d 7fffffffffffffff TIME", read),
			fmt.Sprintf("reader %d 7ffffffffffffffe TIME", read+1),
			"waiting to write 7ffffffffffffffd TIME",
			"waiting to read 0000000000000007 TIME",
			fmt.Sprintf("kinds/slots semaphore (limit 2), 3 clients holder %d 7fffffffffffffff TIME", permit),
			fmt.Sprintf("holder %d 7ffffffffffffffe TIME", permit+1),
			"waiting 7ffffffffffffffd TIME")

		// This prefix hides the readers for which the writer waits.
		p.narrowTo("kinds/rw/write/")
		p.awaitRows("#claims",
			"kinds/rw read-write lock, at least 1 client The dashboard did not read all keys under this name. unknown 7ffffffffffffffd TIME")
	})

	part("hostile names", func(t *testing.T, p *page) {
		const markup = `<img src=x onerror=document.title=1>`
		put(t, client, "odd/"+markup+"/\xff\n", `{"Addr":"`+markup+`\u202e"}`)
		put(t, client, "odd/long/"+strings.Repeat("n", 5000), address)
		claim(t, client, "odd/__proto__?&#%"+markup, first, markup)

		p.narrowTo("odd/")
		p.await("#instances", "odd/"+markup, `\xff\x0a`, markup+`\xe2\x80\xae`, "nnn…")
		do(p, chromedp.EmulateViewport(390, 844))
		p.awaitTrue("document.documentElement.scrollWidth === 390")
		do(p, chromedp.EmulateViewport(1400, 1200))

		p.press("odd/__proto__?&#%" + markup)
		p.awaitRows("#instances", "no services with this prefix")
		p.await("#claims", "leader "+markup)
		p.awaitTrue("document.title === 'Quorate' && !document.images.length")
	})

	part("large directories and values", func(t *testing.T, p *page) {
		claim(t, client, "large/a", first, "")
		putMany(t, client, "large/a/data/%04d", 2100, "v")
		put(t, client, "large/b/blob", strings.Repeat("v", 1<<20))
		put(t, client, "large/b/web/host-7", address)

		p.narrowTo("large/")
		p.awaitRows("#instances", "large/b/web 1 instance host-7 10.0.0.7:80 no lease")
		p.await("#scan-gaps", "skipped", "large/a/data/", "1 large value", "large/b/blob")
		p.await("#claims", "large/a", "unknown")
	})

	part("cut", func(t *testing.T, p *page) {
		// The scan ends among the instances. It reads the waiter's key before them, but not the holder's key after them.
		token := claim(t, client, "cut/a", first, "")
		claim(t, client, "cut/b", first, "")
		claim(t, client, "cut/b", third, "")
		padded := fmt.Sprintf(`{"Addr":"10.0.0.7:80","Metadata":%q}`, strings.Repeat("m", 6000))
		putMany(t, client, "cut/b/7ffffffffffffffe/%03d", 500, padded, clientv3.WithLease(second))

		p.narrowTo("cut/")
		p.await("#scan-gaps", "The lists are incomplete", "up to cut/b/7ffffffffffffffe/")
		p.await("#instances", "at least", "the first 300 shown")
		p.awaitRows("#claims",
			fmt.Sprintf("cut/a lock, 1 client holder %d 7fffffffffffffff TIME", token),
			"cut/b lock, at least 1 client The dashboard did not read all keys under this name. unknown 7ffffffffffffffd TIME")
		p.photograph("cut")
	})

	part("limited user", func(t *testing.T, p *page) {
		put(t, client, "mine/web/host-7", address, clientv3.WithLease(first))
		token := claim(t, client, "mine/lock", first, "")
		put(t, client, "secret/on-the-same-lease", "", clientv3.WithLease(first))
		_, err := client.UserAdd(within(t), "anna", "anna-password")
		Must(t, err)
		_, err = client.RoleAdd(within(t), "anna")
		Must(t, err)
		_, err = client.UserGrantRole(within(t), "anna", "anna")
		Must(t, err)
		_, err = client.RoleGrantPermission(within(t), "anna", "mine/", "mine0", clientv3.PermissionType(clientv3.PermRead))
		Must(t, err)
		enableAuth(t, s)

		p.narrowTo("")
		p.await("#state", "login required")
		p.submit("#login-form", map[string]string{"#login-name": "anna", "#login-password": "anna-password"})
		p.await("#instances", "Permission denied", "Enter a prefix")
		p.await("#claims", "Permission denied")
		p.narrowTo("mine/")
		p.awaitRows("#instances", "mine/web 1 instance host-7 10.0.0.7:80 7fffffffffffffff TIME")
		p.awaitRows("#claims", fmt.Sprintf("mine/lock lock, 1 client holder %d 7fffffffffffffff TIME", token))

		p.press("Log out")
		p.await("#state", "login required")
		p.awaitTrue("!/mine/.test(document.querySelector('main').textContent + document.querySelector('#under').value + location.hash)")
	})
}
