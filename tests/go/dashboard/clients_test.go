package dashboard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func (p *page) click(selector string) {
	p.t.Helper()
	p.awaitTrue(fmt.Sprintf("(button => (button?.click(), !!button))(document.querySelector(%q))", selector))
}

func TestAClientIsFoundLimitedAndDisconnected(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3)
	client := Client(t, c.Members[2])
	directory := `<img src=x>/`
	for number := range 60 {
		put(t, client, fmt.Sprint(directory, number), "v")
	}
	client.Get(within(t), directory, clientv3.WithRev(1_000))

	p := open(t, c.Members[0], "")
	p.await("#facts", "Backup off")
	p.await("#events", "Member m0 started")
	p.press("Clients")
	p.await("#connections", "grpc-go", "m2")
	p.await("#notable", "refused Range "+directory, "future revision")
	p.press("Measure")
	p.await("#usage", directory+" 60")
	p.press("Prefixes")
	p.await("#heaviest", directory)

	p.click("#heaviest button")
	p.submit("#remedy-form", map[string]string{"#remedy-keys": "60"})
	p.await("#limits", "prefix:"+directory, "60 keys")
	if _, err := client.Put(within(t), directory+"more", "v"); err == nil {
		t.Error("the limit is not in force")
	}
	p.photograph("clients")
	p.press("Remove")
	p.press("Remove limits")
	p.await("#limits", "no limits")
	put(t, client, directory+"more", "v")

	p.awaitTrue("(row => (row?.querySelector('button:last-child').click(), !!row))([...$('connections').rows].find(row => /grpc-go.*m2/s.test(row.innerText)))")
	p.submit("#remedy-form", map[string]string{})
	p.await("#remedy-result", "Closed 1 connection")
	p.await("#connections", "an operator killed it")
	p.await("#limits", "no limits")
	p.awaitTrue("document.images.length === 0")
}

func TestKeysAreSearchedReadAndBroughtBack(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	for first := 0; first < 300; first += 100 {
		var puts []clientv3.Op
		for number := first; number < first+100; number++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("many/f%03d/key", number), "v"))
		}
		_, err := client.Txn(within(t)).Then(puts...).Commit()
		Must(t, err)
	}
	put(t, client, "json", `{"n":12345678901234567890,"text":"a, {b}"}`)
	put(t, client, "pod", "k8s\x00\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x12\x0a\x10\x0a\x03web\x12\x00\x1a\x07default")
	put(t, client, "gone", "precious\xff")
	_, err := client.Delete(within(t), "gone")
	Must(t, err)

	p := open(t, s, "#keys?prefix=many/")
	p.await("#keys", "f000/ 1", "f199/ 1")
	p.press("Show more")
	p.await("#keys", "f299/ 1")
	p.awaitTrue("performance.getEntriesByType('resource').filter(entry => /browse|range/.test(entry.name)).length === 2")
	p.submit("#search", map[string]string{"#find": "f25"})
	p.await("#keys", "f250/key", "f259/key")
	if keys := p.text("#keys"); strings.Contains(keys, "f000") {
		t.Errorf("found: %s", keys)
	}

	show := func(key string) {
		do(p, chromedp.Evaluate[bool](fmt.Sprintf("location.hash = '#keys?key=%s', true", key)))
	}
	show("json")
	p.awaitTrue(`$("value").textContent === '{\n  "n": 12345678901234567890,\n  "text": "a, {b}"\n}'`)
	show("pod")
	p.await("#key-facts", "Pod default/web (v1)")
	show("gone")
	p.await("#history", "deleted", "from 127.", "precious")
	p.press("Restore")
	p.press("Save")
	p.await("#key-note", "was saved")
	if value := valueOf(t, client, "gone"); value != "precious\xff" {
		t.Errorf("restored: %q", value)
	}
}
