package faults

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// good is a small history in which every promise is kept.
func good() *history {
	const ms = time.Millisecond
	a, b := registers+"a", registers+"b"
	events := []change{
		{revision: 2, created: 2, key: a, value: "1"},
		{revision: 3, created: 2, key: a, value: "2"},
		{revision: 4, created: 4, key: b, value: "3"},
		{revision: 5, created: 5, key: lockPrefix + "x"},
		{revision: 6, created: 6, key: lockPrefix + "y"},
		{revision: 7, created: 7, key: guarded, value: lockPrefix + "x 1"},
		{revision: 8, key: lockPrefix + "x", removed: true},
		{revision: 9, created: 7, key: guarded, value: lockPrefix + "y 1"},
		{revision: 10, created: 10, key: "lease/1"},
		{revision: 11, key: "lease/1", removed: true},
	}
	return &history{
		calls: []call{
			{client: 1, kind: put, key: a, value: "1", called: 1 * ms, returned: 3 * ms, answered: true, revision: 2},
			{client: 2, kind: get, key: a, found: "1", called: 4 * ms, returned: 5 * ms, answered: true, revision: 2},
			{client: 2, kind: swap, key: a, value: "2", expected: "1", called: 6 * ms, returned: 8 * ms, answered: true, swapped: true, revision: 3},
			{client: 1, kind: get, key: a, found: "2", called: 9 * ms, returned: 10 * ms, answered: true, revision: 3},
			{client: 1, kind: put, key: b, value: "3", called: 11 * ms, returned: 12 * ms},
			{client: 3, kind: list, called: 13 * ms, returned: 15 * ms, answered: true, revision: 4, listed: map[string]string{a: "2", b: "3"}},
		},
		watchers: []watcher{
			{through: "first", stretches: []stretch{{from: 1, events: slices.Clone(events)}}},
			{through: "second", stretches: []stretch{{from: 1, events: slices.Clone(events[:3])}, {from: 6, events: slices.Clone(events[4:])}}},
		},
		leases: []lease{{key: "lease/1", life: 2 * time.Second, renewed: time.Second, ceased: time.Second}},
		gone:   map[string]moment{"lease/1": 3100 * ms},
		head:   11,
	}
}

// Each check finds what it is there for, and nothing in a good history.
func TestEveryBrokenPromiseIsFound(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // for the pictures of what fits no order
	// These histories have no real clock, so the bounds on time are tested in CI, too.
	t.Setenv("RELEASE_CHECK", "1")
	t.Setenv("SHARED_MACHINE", "")
	if found := check(good()); len(found) > 0 {
		t.Fatalf("problems in a good history: %q", found)
	}
	second := func(h *history) *stretch { return &h.watchers[1].stretches[1] }
	log := func(h *history, at int, edit func(*change)) {
		edit(&h.watchers[0].stretches[0].events[at])
		if at >= 4 {
			edit(&second(h).events[at-4])
		}
	}
	for _, planted := range []struct {
		what, said string
		plant      func(*history)
	}{
		{"a stale read", "fit no order", func(h *history) { h.calls[3].found = "1" }},
		{"a read of what was never written", "fit no order", func(h *history) { h.calls[3].found = "9" }},
		{"a swap of another value", "fit no order", func(h *history) { h.calls[2].expected = "0" }},
		{"a lost write", "not in the log", func(h *history) { h.calls[0].revision = 1 }},
		{"a read from the past", "back in time", func(h *history) { h.calls[3].revision = 2 }},
		{"a list without a write", "a list at revision 4", func(h *history) { delete(h.calls[5].listed, registers+"b") }},
		{"a lost event", "second: event 2", func(h *history) { second(h).events = slices.Delete(second(h).events, 2, 3) }},
		{"a repeated event", "second: event 3", func(h *history) { second(h).events = slices.Insert(second(h).events, 2, second(h).events[2]) }},
		{"two events in the wrong order", "second: event 1", func(h *history) { slices.Reverse(second(h).events[1:3]) }},
		{"a watch that fell silent", "second: from revision 6 on it ends with event 5 of 6", func(h *history) { second(h).events = second(h).events[:5] }},
		{"a lease that ended early", "and gone at 2.9s", func(h *history) { h.gone["lease/1"] = 2900 * time.Millisecond }},
		{"a lease that ended late", "still there", func(h *history) { h.gone["lease/1"] = 4*time.Second + expiryGrace }},
		{"a lease that did not end", "never ended", func(h *history) { delete(h.gone, "lease/1") }},
		{"a write of a holder that was fenced off", "wrote without the lock", func(h *history) {
			log(h, 7, func(e *change) { e.value = lockPrefix + "x 2" })
		}},
		{"a write out of turn", "wrote without the lock", func(h *history) {
			log(h, 5, func(e *change) { e.value = lockPrefix + "y 2" })
		}},
		{"a token that falls", "came after", func(h *history) {
			log(h, 7, func(e *change) { e.value = lockPrefix + "y 2" })
			log(h, 4, func(e *change) { e.created = 1 })
			log(h, 5, func(e *change) { e.value = lockPrefix + "x 2" })
		}},
	} {
		h := good()
		planted.plant(h)
		found := check(h)
		if !strings.Contains(fmt.Sprint(found), planted.said) {
			t.Errorf("%s: nothing of %q in %q", planted.what, planted.said, found)
		}
	}
}
