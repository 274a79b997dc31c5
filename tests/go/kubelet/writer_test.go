package kubelet

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	. "quorate/tests/harness"
)

const (
	// writeInterval is the time between the starts of two writes.
	writeInterval = 200 * time.Millisecond
	// writeLimit is how long a write may take before it counts as failed.
	writeLimit = 5 * time.Second
)

// A store is what a writer writes to: Kubernetes' API, or a cluster behind a Service.
type store interface {
	put(ctx context.Context, key string) error
	keys(ctx context.Context) (map[string]bool, error)
}

// A writer creates new keys, and records which were acknowledged and when. A write that hangs does not delay the next one.
type writer struct {
	store store
	next  int
	stop  func()

	mutex        sync.Mutex
	acknowledged []string
	lastTime     time.Time
	lastError    error
	longestPause time.Duration
}

// start begins or resumes the writes, and waits for the first one.
func (w *writer) start(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var writes sync.WaitGroup
	w.stop = func() {
		cancel()
		writes.Wait()
	}
	t.Cleanup(w.stop)

	writes.Go(func() {
		pace := time.NewTicker(writeInterval)
		defer pace.Stop()
		for ; ctx.Err() == nil; <-pace.C {
			w.next++
			key := fmt.Sprint("key-", w.next)
			writes.Go(func() { w.write(key) })
		}
	})
	w.awaitWrites(t)
}

func (w *writer) write(key string) {
	ctx, cancel := context.WithTimeout(context.Background(), writeLimit)
	defer cancel()
	err := w.store.put(ctx, key)

	w.mutex.Lock()
	defer w.mutex.Unlock()
	if err != nil {
		w.lastError = err
		return
	}
	w.acknowledged = append(w.acknowledged, key)
	w.longestPause, w.lastTime = max(w.longestPause, time.Since(w.lastTime)), time.Now()
}

// awaitWrites waits for further acknowledgements. It returns all keys so far, and the longest pause since its last call.
func (w *writer) awaitWrites(t *testing.T) (keys []string, pause time.Duration) {
	t.Helper()
	called := time.Now()
	Eventually(t, stepLimit, "an acknowledged write", func() error {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		if w.lastTime.Before(called) {
			return Wanted("the last error is %v", w.lastError)
		}
		keys, pause, w.longestPause = w.acknowledged, w.longestPause, 0
		return nil
	})
	return keys, pause
}

// measure runs a procedure, and returns the longest time without an acknowledgement. No acknowledged key may be missing afterwards.
func (w *writer) measure(t *testing.T, procedure func()) time.Duration {
	t.Helper()
	w.awaitWrites(t)
	procedure()
	keys, pause := w.awaitWrites(t)

	t.Logf("PAUSE %s: %.1f s; %d writes so far", t.Name(), pause.Seconds(), len(keys))
	w.expectKeys(t, keys)
	return pause
}

func (w *writer) expectKeys(t *testing.T, keys []string) {
	t.Helper()
	var stored map[string]bool
	Eventually(t, stepLimit, "a list of the keys", func() (err error) {
		ctx, cancel := context.WithTimeout(context.Background(), CallLimit)
		defer cancel()
		stored, err = w.store.keys(ctx)
		return err
	})

	var lost []string
	for _, key := range keys {
		if !stored[key] {
			lost = append(lost, key)
		}
	}
	if len(lost) > 0 {
		t.Fatalf("%d of %d acknowledged writes are lost, from %s to %s", len(lost), len(keys), lost[0], lost[len(lost)-1])
	}
}
