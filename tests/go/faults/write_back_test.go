package faults

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// In TestFailedWriteBack the kernel fails to write back a large write, which is not acknowledged. The member ends. When it
// starts again, that write is in the page cache but not on the disk. Everything that the member acknowledged, before and after
// this start, must survive a power cut.
func TestFailedWriteBack(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("the log's files are ours")
	}
	for _, segment := range []struct {
		name   string
		sparse bool
	}{{"WrittenOut", false}, {"Sparse", true}} {
		t.Run(segment.name, func(t *testing.T) {
			t.Parallel()
			f := emptyField(t, 1, nemesis{})
			s := f.prepare(0)
			disk := f.hosts[s].thin(filepath.Join(filepath.Dir(s.DataDir), "disk"))
			s.DataDir = filepath.Join(disk.folder, "data")
			wal := filepath.Join(s.DataDir, "member", "wal")
			client := connect(t, f.observer, s)
			acknowledged := map[string]string{}
			put := func(key, value string) {
				t.Helper()
				_, err := client.Put(limited(t), key, value)
				Must(t, err)
				acknowledged[key] = value
			}
			start := func() {
				t.Helper()
				s.Start("", "new")
				s.AwaitReady()
				for key, value := range acknowledged {
					reply, err := client.Get(limited(t), key)
					Must(t, err)
					if reply.Count != 1 || string(reply.Kvs[0].Value) != value {
						t.Errorf("%s, which was acknowledged, is lost", key)
					}
				}
			}

			start()
			put("first", "v")
			// After a checkpoint only the log is written for a while, so its write-back is the first one that fails.
			for segment.sparse && !(disk.isSparse(wal) && strings.Contains(s.LogText(), "saved snapshot to disk")) {
				put("large", strings.Repeat("v", 1<<20))
			}
			disk.fill(wal)
			// The first writes succeed if ext4 has already reserved blocks for them.
			Eventually(t, ReadyLimit, "the end of a member on a full disk", func() error {
				key, value := fmt.Sprintf("large/%d", len(acknowledged)), strings.Repeat("v", 1<<20)
				ctx, cancel := context.WithTimeout(t.Context(), callLimit)
				defer cancel()
				if _, err := client.Put(ctx, key, value); err == nil {
					acknowledged[key] = value
				}
				if !s.Ended() {
					return Wanted("it runs, with %d keys", len(acknowledged))
				}
				return nil
			})
			disk.free()
			start()
			put("second", "v")
			s.Kill()
			disk.forget()
			start()
		})
	}
}
