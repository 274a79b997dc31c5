package dashboard

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"

	. "quorate/tests/harness"
)

// awaitInSight waits until an element lies wholly within the window.
func (p *page) awaitInSight(selector string) {
	p.t.Helper()
	p.awaitTrue(fmt.Sprintf("(box => box.height > 0 && box.top >= 0 && box.bottom <= innerHeight + 1 && box.right <= innerWidth)(document.querySelector(%q).getBoundingClientRect())", selector))
}

func (p *page) awaitValue(field, text string) {
	p.t.Helper()
	p.awaitTrue(fmt.Sprintf("document.querySelector(%q).value === %q", field, text))
}

// edit opens a key in the editor, and types a text.
func (p *page) edit(key, text string) {
	p.t.Helper()
	p.visit("#keys?key=" + key)
	p.await("#key-title", key)
	p.press("Edit")
	p.write("#editor-value", text)
}

// TestTheEditor reaches the member through a proxy that can hold back or drop the reply to a change.
func TestTheEditor(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	behind, err := url.Parse(s.ClientURL)
	Must(t, err)
	member := httputil.NewSingleHostReverseProxy(behind)
	var onChange atomic.Pointer[http.HandlerFunc]
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if handler := onChange.Load(); handler != nil && r.URL.Path == "/v3/kv/txn" {
			(*handler)(w, r)
		} else {
			member.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(front.Close)
	intercept := func(t *testing.T, handler http.HandlerFunc) {
		onChange.Store(&handler)
		t.Cleanup(func() { onChange.Store(nil) })
	}
	// hold delays the next change until the test closes the channel.
	hold := func(t *testing.T) chan struct{} {
		release := make(chan struct{})
		intercept(t, func(w http.ResponseWriter, r *http.Request) {
			select {
			case <-release:
				member.ServeHTTP(w, r)
			case <-t.Context().Done():
			}
		})
		return release
	}

	browser := openAt(t, front.URL+"/dashboard#keys")
	do(browser, chromedp.EmulateViewport(1280, 600))
	part := func(name string, test func(t *testing.T, p *page)) {
		t.Run(name, func(t *testing.T) { test(t, &page{t, browser.ctx}) })
	}
	stores := func(t *testing.T, key, wanted string) {
		t.Helper()
		if value := valueOf(t, client, key); value != wanted {
			t.Fatalf("%q has the value %q instead of %q", key, value, wanted)
		}
	}

	part("Save never overwrites another change", func(t *testing.T, p *page) {
		put(t, client, "shared", strings.Repeat("line\n", 40))
		p.edit("shared", "mine")
		put(t, client, "shared", "theirs")
		p.await("#editor-note", "Another client changed this key")

		p.visit("#keys?key=other")
		p.await("#key-note", "does not exist")
		p.visit("#keys?key=shared")
		p.await("#editor-note", "Another client changed this key")
		p.awaitValue("#editor-value", "mine")
		p.press("Save")
		p.await("#editor-note", "was not saved")
		p.awaitTrue("$('save').scrollIntoView({ block: 'end' }), true")
		p.awaitInSight("#editor-note")
		stores(t, "shared", "theirs")
		p.photograph("conflict")
		p.press("Overwrite the other change")
		p.await("#key-note", "was saved")
		stores(t, "shared", "mine")

		p.await("#history", "mine")
		p.press("Restore")
		_, err := client.Delete(within(t), "shared")
		Must(t, err)
		p.await("#editor-note", "Another client deleted this key")
		p.press("Save")
		p.await("#editor-note", "was not saved")
		stores(t, "shared", "")
		p.press("Create the deleted key again")
		p.await("#key-note", "was saved")
		stores(t, "shared", "theirs")
	})

	part("a late refusal", func(t *testing.T, p *page) {
		put(t, client, "late", "old")
		p.edit("late", "mine")
		release := hold(t)
		p.press("Save")
		p.visit("#leases")
		put(t, client, "late", "theirs")
		close(release)
		p.await("#outcomes", "late", "was not saved")
		p.awaitInSight("#outcomes")
		p.photograph("late-refusal")
		p.click("#outcomes a")
		p.awaitValue("#editor-value", "mine")
		p.press("Cancel")
		p.click("#outcomes-close")
	})

	part("text typed during a save", func(t *testing.T, p *page) {
		put(t, client, "typed", "old")
		p.edit("typed", "first")
		release := hold(t)
		p.press("Save")
		p.write("#editor-value", "second")
		close(release)
		p.await("#key-note", "was saved", "not saved yet")
		stores(t, "typed", "first")
		p.press("Save")
		p.await("#value", "second")
	})

	part("a lost reply", func(t *testing.T, p *page) {
		put(t, client, "lost", "old")
		p.edit("lost", "mine")
		intercept(t, func(_ http.ResponseWriter, r *http.Request) {
			member.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		})
		do(p, chromedp.Evaluate[bool]("$('save').click(), location.hash = '#leases', true"))
		p.await("#outcomes", "lost: The key was saved")
		p.visit("#keys?key=lost")
		p.await("#value", "mine")
		p.awaitTrue("$('editor').hidden")
		p.click("#outcomes-close")
	})

	part("text or bytes", func(t *testing.T, p *page) {
		p.press("New key")
		p.write("#editor-name", `D:\xdata`)
		p.write("#editor-value", `\x00\x01\xfe\xff`)
		p.await("#editor-hint", "as you typed it, in 16 bytes")
		p.write("#editor-value-form", "bytes")
		p.await("#editor-hint", "so it has 4 bytes")
		p.photograph("bytes")
		p.press("Save")
		p.await("#key-note", "was saved")
		stores(t, `D:\xdata`, "\x00\x01\xfe\xff")
		p.await("#key-title", `D:\xdata`)
		p.await("#keys", `D:\xdata`)
	})

	part("text stays text", func(t *testing.T, p *page) {
		for name, text := range map[string]string{
			"japanese": strings.Repeat("日本語", 700),
			"pattern":  `[\x00-\x1f]`,
			"joined":   "👩\u200d💻 می\u200cخواهم",
		} {
			put(t, client, name, text)
			p.visit("#keys?key=" + name)
			p.awaitTrue(fmt.Sprintf("$('value').textContent === %q", text))
			p.await("#history", string([]rune(text)[:8]))
			p.press("Edit")
			p.awaitValue("#editor-value", text)
			p.press("Save")
			p.await("#key-facts", "version 2")
			stores(t, name, text)
		}
	})

	part("a new key gets the listed prefix", func(t *testing.T, p *page) {
		for _, prefix := range []string{"one/", "two/"} {
			p.visit("#keys?prefix=" + prefix)
			p.await("#crumbs", prefix)
			p.press("New key")
			p.awaitValue("#editor-name", prefix)
		}
	})

	part("the rest of a long value", func(t *testing.T, p *page) {
		put(t, client, "lines", strings.Repeat("a line of a long value\n", 400)+"the end")
		p.visit("#keys?key=lines")
		p.press("Show the rest")
		p.await("#value", "the end")
		p.awaitTrue("$('value').scrollHeight <= $('value').clientHeight + 2")
	})

	part("a long name", func(t *testing.T, p *page) {
		name := strings.Repeat("n", 3000)
		put(t, client, name, "v")
		p.visit("#keys?prefix=none/&key=" + name)
		p.await("#value", "v")
		p.awaitInSight("#delete")
		p.press("Delete")
		p.awaitInSight("#confirm-yes")
		p.photograph("long-name")
		p.press("Cancel")
	})
}

// TestNotations opens a key by another spelling of its name, and changes the form of values without typing.
func TestNotations(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	put(t, client, "b\xfe", "one\r\n")
	put(t, client, "path", `D:\xdata`)
	put(t, client, "persian", "2\u200c\u0647\u0627")
	p := open(t, s, "#keys?key=persian")
	p.await("#value", "2\u200c\u0647\u0627")

	for name, form := range map[string]string{`b\xFE`: "text", "path": "bytes"} {
		p.visit("#keys?key=" + name)
		p.await("#key-title", strings.ToLower(name))
		p.press("Edit")
		p.write("#editor-value-form", form)
		p.press("Save")
		p.await("#key-note", "The key was saved")
		p.awaitTrue("$('editor').hidden")
	}
	if one, other := valueOf(t, client, "b\xfe"), valueOf(t, client, "path"); one != "one\r\n" || other != `D:\xdata` {
		t.Errorf("the values became %q and %q", one, other)
	}
}

func TestTheEditorExplainsAValueThatIsTooLarge(t *testing.T) {
	// With a low limit the value is small, so the browser's speed does not matter for the page's timeout.
	s := Single(t, Programs(t).Server, "--max-request-bytes=10000")
	put(t, Client(t, s), "large", "v")
	p := open(t, s, "#keys")
	p.edit("large", "")

	// gRPC allows 512 KiB more than the limit. The field is emptied at once, because the browser would be slow to draw the text.
	do(p, chromedp.Evaluate[bool](`{
		const type = text => Object.assign($("editor-value"), { value: text }).dispatchEvent(new Event("input"));
		type("v".repeat(6e5)), $("save").click(), type("");
	}`))
	p.await("#editor-note", "larger than the cluster accepts")
}
