package dashboard

import (
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// click waits until a user could click, because a script can also click what is hidden.
func (p *page) click(selector string) {
	p.t.Helper()
	const ifUsable = "button => !!button?.checkVisibility() && !button.disabled && (button.click(), true)"
	p.awaitTrue(fmt.Sprintf("(%s)(document.querySelector(%q))", ifUsable, selector))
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
	p.submit("#remedy-form", map[string]string{"#remedy-requests": "1e30"})
	p.await("#remedy-failure", "too large")
	p.click("#remedy-dry")
	p.submit("#remedy-form", map[string]string{"#remedy-requests": "1000"})
	p.await("#remedy-result", "dry run")
	p.await("#limits", "(dry run)")
	p.press("Remove")
	p.press("Remove limits")
	p.await("#limits", "no limits")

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
