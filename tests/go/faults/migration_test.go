package faults

import (
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// TestTakeoverUnderTraffic changes the program of each member of a real etcd cluster, under writers, watchers and lock holders.
func TestTakeoverUnderTraffic(t *testing.T) {
	t.Parallel()
	scenarios := []struct {
		name    string
		members int
		change  func(f *field, etcd string)
	}{
		{"followers first", 3, func(f *field, etcd string) {
			f.changeInOrder(etcd, syscall.SIGTERM, append(f.Followers(), f.Leader()))
		}},
		{"the leader is killed first", 5, func(f *field, etcd string) {
			f.changeInOrder(etcd, syscall.SIGKILL, slices.Insert(f.Followers(), 0, f.Leader()))
		}},
		{"all are killed", 3, func(f *field, _ string) {
			order := append(f.Followers(), f.Leader())
			for _, s := range order {
				s.Signal(syscall.SIGKILL)
			}
			for _, s := range order[:2] {
				s.AddFlags("--quorate-lost-members=" + order[2].Name)
				f.Change(s, syscall.SIGKILL, Programs(f.t).Server)
			}
			f.traffic.goesOn("a takeover without the leader's log", 5*enough)
			f.Change(order[2], syscall.SIGKILL, Programs(f.t).Server)
		}},
	}

	for number, etcd := range Releases(t) {
		for at, scenario := range scenarios {
			// CI gives each release one scenario.
			if ByTier(at != number%len(scenarios), false) {
				continue
			}
			t.Run(fmt.Sprint(filepath.Base(etcd), " ", scenario.name), func(t *testing.T) {
				t.Parallel()
				f := newField(t, etcd, 1, nemesis{members: scenario.members})
				f.traffic = startTraffic(t, 1, f.Members, f.net.host(firstClient), f.net.host(firstClient+1))
				f.traffic.goesOn("the start", 5*enough)

				scenario.change(f, etcd)
				f.AwaitReady()
				f.traffic.goesOn("the last change", 5*enough)
				for _, problem := range check(f.traffic.settle(connect(t, f.observer, f.Members...))) {
					t.Error(problem)
				}
				f.Equal()
			})
		}
	}
}

// changeInOrder wants writes after each step. The first member goes back to etcd once.
func (f *field) changeInOrder(etcd string, signal syscall.Signal, order []*Server) {
	ours := Programs(f.t).Server
	f.Change(order[0], signal, ours)
	if !order[0].Logs("one vote less") {
		f.t.Fatal("the first member does not wait")
	}
	f.Change(order[0], signal, etcd)
	order[0].AwaitReady()

	for _, s := range order {
		f.Change(s, signal, ours)
		f.traffic.goesOn("the change of "+s.Name, 5*enough)
	}
}
