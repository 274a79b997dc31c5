package faults

import (
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	. "quorate/tests/harness"
)

const (
	// decisionLimit bounds the search for an order of one key's calls. Hard cases take exponential time.
	decisionLimit = 3 * time.Minute
	// expiryGrace is how much later than its time a lease may end in the release check. It is room for an election.
	expiryGrace = 5 * time.Second
	// registers, guarded and lockPrefix are the keys of the traffic.
	registers  = "register/"
	guarded    = "guarded"
	lockPrefix = "lock/"
)

// problems are broken promises in words; each check adds its own.
type problems []string

func (p *problems) add(format string, args ...any) { *p = append(*p, fmt.Sprintf(format, args...)) }

// check holds a history against everything that was promised.
func check(h *history) (found problems) {
	log := h.log()
	checkRegisters(h, log, &found)
	checkRevisions(h, log, &found)
	checkWatchers(h, log, &found)
	checkLeases(h, &found)
	checkLock(log, &found)
	return found
}

// registerModel is a single register: its state is its value, "" if there is none.
var registerModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		value, c := state.(string), input.(call)
		switch {
		case c.kind == put || c.kind == remove:
			return true, c.value
		case c.kind == get:
			return c.found == value, value
		case !c.answered && value == c.expected, c.swapped && value == c.expected:
			return true, c.value
		case !c.answered:
			return true, value
		default:
			return !c.swapped && c.found == value && value != c.expected, value
		}
	},
	DescribeOperation: func(input, _ any) string {
		c := input.(call)
		return fmt.Sprintf("%s %q if %q: %v %q @%d", c.kind, c.value, c.expected, c.swapped, c.found, c.revision)
	},
}

// checkRegisters wants one order of each key's calls that explains every answer.
func checkRegisters(h *history, log map[int64][]change, found *problems) {
	happened := map[string]bool{}
	for _, changes := range log {
		for _, c := range changes {
			happened[c.value] = true
		}
	}
	keys := map[string][]porcupine.Operation{}
	for _, c := range h.calls {
		returned := int64(c.returned)
		if !c.answered {
			// A write that nobody ever saw explains nothing, and makes the search long.
			if c.kind == get || c.kind == list || c.value != "" && !happened[c.value] {
				continue
			}
			returned = math.MaxInt64
		}
		if c.kind != list {
			keys[c.key] = append(keys[c.key], porcupine.Operation{ClientId: c.client, Input: c, Call: int64(c.called), Return: returned})
		}
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		result, info := porcupine.CheckOperationsVerbose(registerModel, keys[key], decisionLimit)
		if result == porcupine.Ok {
			continue
		}
		found.add("%s: the answers of %d calls fit no order (%s): %s", key, len(keys[key]), result, picture(info))
	}
}

// picture draws a history that is not linearizable, and says where.
func picture(info porcupine.LinearizationInfo) string {
	file, err := os.CreateTemp("", "faults-*.html")
	if err != nil {
		return err.Error()
	}
	defer file.Close()
	if err := porcupine.Visualize(registerModel, info, file); err != nil {
		return err.Error()
	}
	return "see " + file.Name()
}

// checkRevisions wants every acknowledged write in the log at its revision, revisions that rise with time, and lists that
// show the state at theirs.
func checkRevisions(h *history, log map[int64][]change, found *problems) {
	var answered []call
	for _, c := range h.calls {
		if !c.answered {
			continue
		}
		answered = append(answered, c)
		if !c.writes() {
			continue
		}
		if !slices.ContainsFunc(log[c.revision], func(e change) bool {
			return e.key == c.key && e.value == c.value && e.removed == (c.kind == remove)
		}) {
			found.add("acknowledged, but not in the log: %s %s = %q at revision %d, there is %v", c.kind, c.key, c.value, c.revision, log[c.revision])
		}
	}
	byReturn := slices.Clone(answered)
	slices.SortFunc(byReturn, func(a, b call) int { return int(a.returned - b.returned) })
	slices.SortFunc(answered, func(a, b call) int { return int(a.called - b.called) })
	known, next := call{}, 0
	for _, c := range answered {
		for ; byReturn[next].returned < c.called; next++ {
			if byReturn[next].revision > known.revision {
				known = byReturn[next]
			}
		}
		if c.revision < known.revision || c.writes() && c.revision == known.revision {
			found.add("back in time: %s %s was answered at revision %d, after %s %s had been at %d", c.kind, c.key, c.revision, known.kind, known.key, known.revision)
		}
	}
	slices.SortFunc(answered, func(a, b call) int { return int(a.revision - b.revision) })
	state, order := map[string]string{}, revisions(log)
	for _, c := range answered {
		for ; len(order) > 0 && order[0] <= c.revision; order = order[1:] {
			for _, e := range log[order[0]] {
				if e.removed {
					delete(state, e.key)
				} else if strings.HasPrefix(e.key, registers) {
					state[e.key] = e.value
				}
			}
		}
		if c.kind == list && !maps.Equal(c.listed, state) {
			found.add("a list at revision %d shows %v, not %v", c.revision, c.listed, state)
		}
	}
}

// checkWatchers wants that each was told every event from its first revision on, once, in order, and to the end.
func checkWatchers(h *history, log map[int64][]change, found *problems) {
	order := revisions(log)
	for _, w := range h.watchers {
		for number, s := range w.stretches {
			at, _ := slices.BinarySearch(order, s.from)
			var expected []change
			for _, revision := range order[at:] {
				expected = append(expected, log[revision]...)
			}
			for i, e := range s.events {
				if i >= len(expected) || e != expected[i] {
					found.add("watch through %s: event %d from revision %d on is %+v, not %+v", w.through, i, s.from, e, expected[min(i, len(expected)-1)])
					break
				}
			}
			if number < len(w.stretches)-1 || w.abandoned {
				continue
			}
			if told := len(s.events); told < len(expected) && expected[told].revision <= h.head {
				found.add("watch through %s: from revision %d on it ends with event %d of %d", w.through, s.from, told, len(expected))
			}
		}
	}
}

// checkLeases wants that every lease ended, and none before its time. Only the release check bounds how late. In CI the simulator does
// that, in virtual time.
func checkLeases(h *history, found *problems) {
	for _, l := range h.leases {
		ended, gone := h.gone[l.key]
		due := max(l.ceased, h.calm) + l.life + expiryGrace
		switch {
		case !gone:
			found.add("%s was renewed at %s for %s and never ended", l.key, l.renewed, l.life)
		case BoundsTime() && ended > due:
			found.add("%s was renewed at %s for %s and still there at %s", l.key, l.renewed, l.life, due)
		case !l.revoked && ended < l.renewed+l.life:
			found.add("%s was renewed at %s for %s and gone at %s", l.key, l.renewed, l.life, ended)
		}
	}
}

// checkLock wants that at every write under the lock its writer held it: it had the oldest key there. The token, the
// revision at which that key was made, never falls.
func checkLock(log map[int64][]change, found *problems) {
	waiting, token := map[string]int64{}, int64(0)
	for _, revision := range revisions(log) {
		for _, e := range log[revision] {
			switch {
			case strings.HasPrefix(e.key, lockPrefix) && e.removed:
				delete(waiting, e.key)
			case strings.HasPrefix(e.key, lockPrefix):
				waiting[e.key] = e.created
			case e.key == guarded:
				writer, _, _ := strings.Cut(e.value, " ")
				created, there := waiting[writer]
				if !there || created != slices.Min(slices.Collect(maps.Values(waiting))) {
					found.add("revision %d: %s wrote without the lock, among %v", revision, writer, waiting)
				}
				if there && created < token {
					found.add("revision %d: token %d came after %d", revision, created, token)
				}
				token = max(token, created)
			}
		}
	}
}
