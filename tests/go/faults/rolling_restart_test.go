package faults

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	. "quorate/tests/harness"
)

// TestRollingRestart restarts every member in turn while clients call: none of them fails twice in a row.
func TestRollingRestart(t *testing.T) {
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var callers sync.WaitGroup
	var calls, retries atomic.Int64
	for caller := range 4 {
		client := connect(t, f.net.host(firstClient+caller), f.Members...)
		callers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key := fmt.Sprintf("%d/%d", caller, n)
				try := func() error {
					call, cancel := context.WithTimeout(context.Background(), CallLimit)
					defer cancel()
					if n%2 == 0 {
						_, err := client.Put(call, key, "v")
						return err
					}
					_, err := client.Get(call, key)
					return err
				}
				calls.Add(1)
				err := try()
				if err == nil {
					continue
				}
				retries.Add(1)
				if again := try(); again != nil {
					t.Errorf("call %d of client %d failed with %v, and again with %v", n, caller, err, again)
				}
			}
		})
	}
	for range ByTier(1, 2) {
		for _, s := range f.Members {
			before := calls.Load()
			Eventually(t, ReadyLimit, "calls", func() error {
				if n := calls.Load() - before; n < enough {
					return Wanted("%d", n)
				}
				return nil
			})
			f.restart(s)
		}
	}
	stop()
	callers.Wait()
	t.Logf("%d calls, %d of them tried twice", calls.Load(), retries.Load())
}
