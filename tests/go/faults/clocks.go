package faults

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	. "quorate/tests/harness"
)

// clock is the wall clock of one member. Its monotonic clock is the machine's.
type clock struct {
	f    *field
	path string
}

// own gives a member, which is not started yet, a wall clock of its own.
func (f *field) own(s *Server) *clock {
	f.t.Helper()
	folder := filepath.Dir(s.DataDir)
	library := filepath.Join(folder, "clock.so")
	if text, err := exec.Command("cc", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-O2", "-o", library, "testdata/clock.c").CombinedOutput(); err != nil {
		f.t.Fatalf("a clock (is there a C compiler?): %v: %s", err, text)
	}
	c := &clock{f, filepath.Join(folder, "clock")}
	c.set(0)
	s.Environment = append(s.Environment, "LD_PRELOAD="+library, "CLOCK_OFFSET="+c.path)
	return c
}

// set puts the clock ahead of the machine's, or behind it.
func (c *clock) set(ahead time.Duration) {
	c.f.t.Helper()
	file, err := os.OpenFile(c.path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		defer file.Close()
		err = binary.Write(file, binary.LittleEndian, int64(ahead/time.Second))
	}
	if err != nil {
		c.f.t.Fatal(err)
	}
}

// stepClocks sets the clock of a stopped follower back by an hour, and then steps the clock of each running member.
func stepClocks(f *field) {
	follower := f.Followers()[0]
	follower.Signal(syscall.SIGTERM)
	follower.AwaitExit(ReadyLimit)
	follower.CloseConn()
	f.clocks[follower].set(-time.Hour)
	f.Start(follower)
	follower.AwaitReady()
	f.livesThrough(follower)
	stepRunningClocks(f)
	f.livesThrough(follower)
}

func stepRunningClocks(f *field) {
	for _, s := range f.Members {
		for _, ahead := range []time.Duration{3 * time.Hour, -3 * time.Hour} {
			f.clocks[s].set(ahead)
			f.traffic.goesOn("a step of the clock of "+s.Name, enough)
		}
	}
}

// livesThrough writes through one member only, and keeps a lease alive through it for longer than that lasts.
func (f *field) livesThrough(s *Server) {
	f.t.Helper()
	client := connect(f.t, f.observer, s)
	defer client.Close()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()

	OnShortLease(f.t, lifeSeconds, func(lease *ShortLease) error {
		ctx, cancel := context.WithTimeout(f.t.Context(), 2*lease.TTL()+ReadyLimit)
		defer cancel()
		granted, err := client.Grant(ctx, lease.Seconds)
		if err != nil {
			return fmt.Errorf("no lease through %s: %w", s.Name, err)
		}
		for began := time.Now(); time.Since(began) < 2*lease.TTL(); <-tick.C {
			if _, err := client.Put(ctx, "much", s.Name); err != nil {
				return fmt.Errorf("no write through %s: %w", s.Name, err)
			}
			if err := lease.Renew(ctx, client, granted.ID); err != nil {
				return fmt.Errorf("a lease that was renewed through %s all the time: %w", s.Name, err)
			}
		}
		client.Revoke(ctx, granted.ID)
		return nil
	})
}
