package services

import (
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
)

// applyBeside starts `config apply`, and calls a function with the number of each attempt before it arrives.
func (s *scene) applyBeside(meanwhile func(attempt int32), words ...string) *process {
	var attempts atomic.Int32
	p := s.prepare(append([]string{"config", "apply", "app"}, words...)...)
	p.Args[3] = s.relay(func(piece []byte) {
		if bytes.Contains(piece, []byte("mine")) {
			meanwhile(attempts.Add(1))
		}
	}, func([]byte) {})
	return p.launch()
}

func TestApplySucceedsBesideBusyKeys(t *testing.T) {
	for _, others := range []int{1, 150} {
		t.Run(fmt.Sprint(others, " other keys"), func(t *testing.T) {
			s := newScene(t)
			rest := "rest:\n" + strings.Repeat("- x\n", others)
			s.write("app.yaml", "a: old\n"+rest)
			s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")

			locks := func(attempt int32) {
				s.putOnLease("app/leader")
				s.putOnLease(fmt.Sprint("app/z/", attempt))
			}
			for _, flag := range []string{"--prune=false", "--prune"} {
				s.write("app.yaml", "a: mine"+flag+"\n"+rest)
				s.applyBeside(locks, "app.yaml", flag).endsWith(0, "Changed 1 key")
			}
		})
	}
}

func TestPruningBesideBusyKeysNoticesOtherChanges(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "a: mine\nz: 1\n")
	for _, second := range []struct {
		act  func()
		code int
		text string
	}{
		{func() { s.put("app/lock/setting", "1") }, 1, "another client has changed"},
		{func() { s.put("app/z", "2") }, 1, "another client has changed"},
		{func() { s.delete("app/z") }, 1, "another client has changed"},
		{func() { s.delete("app/lock/") }, 0, "Changed 1 key"},
	} {
		s.delete("app/")
		s.put("app/a", "old", "app/z", "1")
		s.applyAround(func() {
			s.putOnLease("app/lock/1")
			second.act()
		}, "app.yaml", "--prune").endsWith(second.code, second.text)
	}
}

// Each request of the command finds all locks in the opposite state.
func TestApplySucceedsBesideLocksThatComeAndGo(t *testing.T) {
	for _, limit := range []string{"128", "8"} {
		t.Run("limit "+limit, func(t *testing.T) {
			s := newScene(t, "--max-txn-ops="+limit)
			list := "list:\n" + strings.Repeat("- x\n", 40)
			s.write("app.yaml", list)
			s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")

			s.write("app.yaml", "a: mine\n"+list)
			s.applyBeside(func(attempt int32) {
				for i := range 40 {
					if lock := fmt.Sprintf("app/list/%d/lock", i); (i+int(attempt))%2 == 0 {
						s.putOnLease(lock)
					} else {
						s.delete(lock)
					}
				}
			}, "app.yaml", "--prune").endsWith(0, "Changed 1 key in revision")
		})
	}
}

func TestApplyNoticesADeletionAmongManyKeys(t *testing.T) {
	s := newScene(t)
	list := "list:\n" + strings.Repeat("- x\n", 300)
	s.write("old.yaml", "a: old\nz: 1\n"+list)
	s.write("app.yaml", "a: mine\nz: 1\n"+list)
	s.write("theirs.yaml", "a: old\nzz: 1\n"+list)

	for flag, meanwhile := range map[string]func(){
		"--prune=false": func() { s.run(0, "Changed 2 keys", "config", "apply", "app", "theirs.yaml", "--prune") },
		"--prune":       func() { s.delete("app/z") },
	} {
		s.run(0, "", "config", "apply", "app", "old.yaml", "--prune", "--in-parts")
		s.applyAround(meanwhile, "app.yaml", flag).endsWith(1, "Nothing was written")
		s.prints("app/a\nold\n", "get", "app/a")
	}
}

func TestApplyWithoutRoomForItsGuardNoticesAnotherApply(t *testing.T) {
	s := newScene(t, "--max-txn-ops=4")
	s.write("app.yaml", "list: [a, b, c, d, e, f]\n")
	s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")

	s.write("app.yaml", "list: [mine, b, c, d, e, f]\n")
	s.write("theirs.yaml", "list: [a, b, c, d, theirs]\n")
	meanwhile := func() { s.run(0, "Changed", "config", "apply", "app", "theirs.yaml", "--prune") }
	s.applyAround(meanwhile, "app.yaml", "--prune").endsWith(1, "Nothing was written")
	s.prints("", "config", "diff", "app", "theirs.yaml")

	// No comparison of a range sees a deletion, so the command finds it only after its write.
	s.write("app.yaml", "list: [mine, b, c, d, theirs]\n")
	s.write("theirs.yaml", "list: [a, b, c, d]\n")
	s.applyAround(meanwhile, "app.yaml", "--prune").endsWith(1, "the change was written, but another client")
}

func TestPruningWritesNoOtherKey(t *testing.T) {
	for _, limit := range []string{"128", "4"} {
		t.Run("limit "+limit, func(t *testing.T) {
			s := newScene(t, "--max-txn-ops="+limit)
			list := "list:\n" + strings.Repeat("- x\n", 70)
			s.write("app.yaml", "old: 1\n"+list)
			s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")

			s.write("app.yaml", list)
			s.run(0, "Changed 1 key", "config", "apply", "app", "app.yaml", "--prune")
			if fields := s.output("get", "app/", "--prefix", "-w", "fields"); strings.Count(fields, "\"Version\" : 1\n") != 70 {
				t.Errorf("a key was written again: %s", fields)
			}
		})
	}
}

func TestApplyDoesWithoutAGuardThatExceedsTheMemoryBudget(t *testing.T) {
	s := newScene(t, "--quorate-client-memory-bytes=1", "--max-txn-ops=1000")
	list := "list:\n" + strings.Repeat("- x\n", 8000)
	s.write("app.yaml", list)
	s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")
	s.write("app.yaml", "a: new\n"+list)
	s.run(0, "Changed 1 key", "config", "apply", "app", "app.yaml", "--prune")
}

func TestTwoAppliesLeaveNoMixture(t *testing.T) {
	for _, others := range []int{0, 150} {
		t.Run(fmt.Sprint(others, " other keys"), func(t *testing.T) {
			s := newScene(t)
			rest := "rest:\n" + strings.Repeat("- x\n", others+1)
			s.write("old.yaml", "host: old\nport: 1\n"+rest)
			s.write("app.yaml", "host: mine\nport: 1\n"+rest)

			for _, theirs := range []string{"host: old\nport: 2\n", "host: old\nport: 1\nnew: 1\n", "host: old\n"} {
				s.run(0, "", "config", "apply", "app", "old.yaml", "--prune", "--in-parts")
				s.write("theirs.yaml", theirs+rest)
				meanwhile := func() { s.run(0, "Changed 1 key", "config", "apply", "app", "theirs.yaml", "--prune") }
				s.applyAround(meanwhile, "app.yaml", "--prune").endsWith(1, "Nothing was written")
				s.prints("", "config", "diff", "app", "theirs.yaml")
			}
		})
	}
}

func TestApplyPassesOverKeysThatDoNotMatter(t *testing.T) {
	s := newScene(t)
	s.write("one.yaml", "a: mine\nz: 1\n")
	s.applyAround(func() { s.putOnLease("app/lock/1") }, "one.yaml", "--prune").endsWith(0, "Changed 2 keys")
	s.write("two.yaml", "a: mine too\nz: 1\n")
	s.applyAround(func() { s.put("app/other", "1") }, "two.yaml").endsWith(0, "Changed 1 key")
}

func TestApplyInPartsReportsAMixture(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "list:\n"+strings.Repeat("- mine\n", 200))
	afterTheFirstPart := func(int32) {
		if s.output("get", "app/list/", "--prefix", "--limit=1") != "" {
			s.put("app/new", "1")
		}
	}
	s.applyBeside(afterTheFirstPart, "app.yaml", "--prune", "--in-parts").endsWith(1, "all parts were written")
}

func TestApplyFailsIfAKeyChangesMeanwhile(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "a: from-the-file\nb: 2\n")
	p := s.prepare("config", "apply", "app", "app.yaml")
	p.Args[3] = s.relay(func(piece []byte) {
		if bytes.Contains(piece, []byte("from-the-file")) {
			s.put("app/b", "theirs")
		}
	}, func([]byte) {})
	p.launch().endsWith(1, "another client has changed")
	s.prints("b: theirs\n", "config", "export", "app")
}
