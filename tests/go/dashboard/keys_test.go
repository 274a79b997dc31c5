package dashboard

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// TestEditing changes and deletes keys, and never what another client changed unseen.
func TestEditing(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	lease, err := client.Grant(within(t), 600)
	Must(t, err)
	put(t, client, "app/a", "one\ntwo", clientv3.WithLease(lease.ID))
	put(t, client, "app/bytes", "\x00a\xff")
	p := open(t, s, "#keys?prefix=app/&key=app/a")
	p.await("#value", "one two")
	p.press("Watch")
	p.await("#watch-note", "Watching")

	p.press("Edit")
	p.write("#editor-value", "three\nfour")
	p.press("Save")
	p.await("#key-note", "was saved")
	p.await("#changes", "app/a", "three four")
	reply, err := client.Get(within(t), "app/a")
	Must(t, err)
	if kv := reply.Kvs[0]; string(kv.Value) != "three\nfour" || kv.Lease != int64(lease.ID) {
		t.Errorf("saved: %q with lease %x", kv.Value, kv.Lease)
	}

	p.press("Edit")
	p.write("#editor-value", "mine")
	put(t, client, "app/a", "theirs")
	p.press("Save")
	p.await("#editor-note", "Another client changed this key")
	p.await("#value", "theirs")
	if value := valueOf(t, client, "app/a"); value != "theirs" {
		t.Errorf("overwritten unseen: %q", value)
	}
	p.press("Overwrite the other change")
	p.await("#value", "mine")
	if value := valueOf(t, client, "app/a"); value != "mine" {
		t.Errorf("not saved: %q", value)
	}

	p.press("Delete")
	p.await("#confirm-name", "app/a")
	p.press("Cancel")
	if value := valueOf(t, client, "app/a"); value != "mine" {
		t.Errorf("deleted without confirmation: %q", value)
	}
	confirm := func() { do(p, chromedp.Evaluate[bool]("document.querySelector('#confirm-yes').click(), true")) }
	p.press("Delete")
	put(t, client, "app/a", "changed behind the question")
	confirm()
	p.await("#key-note", "was not deleted")
	p.await("#value", "changed behind the question")
	p.press("Delete")
	confirm()
	p.await("#key-note", "The key was deleted")
	p.await("#changes", "deleted")
	p.press("Stop")
	p.await("#watch-note", "was stopped")

	p.press("bytes")
	p.await("#value", `\x00a\xff`)
	p.press("Edit")
	p.write("#editor-value", `\x00b\xff`)
	p.press("Save")
	p.await("#value", `\x00b\xff`)
	if value := valueOf(t, client, "app/bytes"); value != "\x00b\xff" {
		t.Errorf("bytes: %q", value)
	}
	p.press("New key")
	p.write("#editor-name", "app/new")
	p.write("#editor-value", "fresh")
	p.press("Save")
	p.await("#value", "fresh")
	p.await("#keys", "new")
}

// TestV2Keys walks through the tree of the v2 API.
func TestV2Keys(t *testing.T) {
	s := Single(t, Programs(t).Server)
	for _, put := range []string{"a?value=1", "d/e?value=<b>deep</b>", "d/leaves?value=soon&ttl=500", "d/f/g?value=2"} {
		path, query, _ := strings.Cut(put, "?")
		form, err := url.ParseQuery(query)
		Must(t, err)
		request, err := http.NewRequest("PUT", s.ClientURL+"/v2/keys/"+path, strings.NewReader(form.Encode()))
		Must(t, err)
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		response, err := http.DefaultClient.Do(request)
		Must(t, err)
		response.Body.Close()
		if response.StatusCode != http.StatusCreated {
			t.Fatalf("%s: %s", put, response.Status)
		}
	}
	p := open(t, s, "#keys")
	p.await("#keys", "no keys")
	p.press("v2")
	p.await("#keys", "a", "d/")
	p.press("d/")
	p.await("#keys", "e", "f/", "leaves", " s")
	p.press("e")
	p.await("#value", "<b>deep</b>")
	p.press("leaves")
	p.await("#value", "soon")
	p.await("#key-facts", "s left")
	p.photograph("v2")
	p.press("f/")
	p.await("#keys", "g")
	p.press("all")
	p.await("#keys", "a", "d/")
	p.submit("#browse", map[string]string{"#prefix": "/none"})
	p.await("#keys", "Key not found")
	p.press("v3")
	p.await("#keys", "no keys")
}

// TestHostileNames shows keys and values as text, whatever they contain.
func TestHostileNames(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	key := `<img src=x onerror="window.broken=true">`
	put(t, client, key, `<script>window.broken=true</script>`)
	put(t, client, "bytes\x00\xff", "\x01\xfe")
	put(t, client, "line\nbreak\u202e", "in-the-name")
	p := open(t, s, "#keys")
	p.await("#keys", key, `bytes\x00\xff`)
	p.press(key)
	p.await("#value", "<script>window.broken=true</script>")
	p.press(`bytes\x00\xff`)
	p.await("#value", `\x01\xfe`)
	p.press(`line\x0abreak\xe2\x80\xae`)
	p.await("#value", "in-the-name")
	hasRun, images := evaluate[bool](p, "'broken' in window"), evaluate[int](p, "document.images.length")
	if hasRun || images != 0 {
		t.Errorf("a key became part of the page: a script has run: %v, %d images", hasRun, images)
	}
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
	// The page reads its first page before and after its first poll, and then both pages. No directory needs a request.
	p.awaitTrue("performance.getEntriesByType('resource').filter(entry => /browse|range/.test(entry.name)).length <= 5")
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
