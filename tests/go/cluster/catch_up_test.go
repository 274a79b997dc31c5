package cluster

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	. "quorate/tests/harness"
)

// A new member gets the compressed files of a store that was compacted and still takes writes, in one snapshot.
func TestANewMemberReceivesTheFilesAsTheyAreStored(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const keys, valueBytes = 800, 100_000
	first := Single(t, Programs(t).Server)
	client := Client(t, first)
	for number := range keys {
		value := strings.Repeat(fmt.Sprintf("value %3d ", number), valueBytes/10)
		reply, err := client.Put(within(t), fmt.Sprint("key/", number), value)
		Must(t, err)
		if number == 10 {
			_, err = client.Compact(within(t), reply.Header.Revision)
			Must(t, err)
		}
	}
	Eventually(t, ReadyLimit, "the compression", func() error {
		if pending := metricOf(t, first, "quorate_store_compression_pending_segments"); pending > 0 {
			return Wanted("%v segments wait", pending)
		}
		return nil
	})

	var writing sync.WaitGroup
	var ending atomic.Bool
	stop := sync.OnceFunc(func() { ending.Store(true); writing.Wait() })
	defer stop()
	writing.Go(func() {
		for !ending.Load() {
			if _, err := client.Put(within(t), "busy", "value"); err != nil {
				t.Error(err)
				return
			}
		}
	})

	second := NewServer(t, Programs(t).Server, "second")
	_, err := client.MemberAddAsLearner(within(t), []string{second.PeerURL})
	Must(t, err)
	second.Start(first.Name+"="+first.PeerURL+",second="+second.PeerURL, "existing")
	second.AwaitLog("received and saved database snapshot")
	stop()
	last, err := client.Put(within(t), "last", "value")
	Must(t, err)
	Eventually(t, ReadyLimit, "the last write", func() error {
		if status, err := second.Status(); err != nil || status.Header.Revision < last.Header.Revision {
			return Wanted("%v, %v", status, err)
		}
		return nil
	})

	received, files := repairMetric(t, second, "snapshot_bytes_total"), metricOf(t, first, "quorate_store_file_bytes")
	if received == 0 || received > 1.2*files || files > keys*valueBytes/3 {
		t.Errorf("the member received %v bytes, and the files have %v", received, files)
	}
	if snapshots := strings.Count(second.LogText(), "received and saved database snapshot"); snapshots != 1 {
		t.Errorf("%d snapshots", snapshots)
	}
}
