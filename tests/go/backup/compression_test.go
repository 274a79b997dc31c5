package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// text returns a value with lines of 50 bytes, which shrinks to less than a tenth.
func text(number, lines int) string {
	var value strings.Builder
	for line := range lines {
		fmt.Fprintf(&value, "line %05d of value %05d, which is not any other\n", line, number)
	}
	return value.String()
}

// sealedBytes returns the size of a member's segment files without the newest, which still grows.
func sealedBytes(t *testing.T, s *Server) (bytes int64) {
	paths, err := filepath.Glob(filepath.Join(s.DataDir, "member", "store", "*", "*.seg"))
	Must(t, err)
	for _, path := range paths[:len(paths)-1] {
		if file, err := os.Stat(path); err == nil {
			bytes += file.Size()
		}
	}
	return bytes
}

func TestAFolderOfTheLastReleaseIsCompressedAndStaysWhole(t *testing.T) {
	p := newPlace(t)
	s := Single(t, LastRelease(t))
	var values []string
	fillSegment := func() {
		for range 350 {
			values = append(values, text(len(values), 1_000))
			PutKey(t, s, fmt.Sprintf("key/%03d", len(values)-1), values[len(values)-1])
		}
	}
	const pending = "\nquorate_store_compression_pending_segments "
	awaitCompression := func() {
		Eventually(t, ReadyLimit, "the compression", func() error {
			_, metrics := Page(t, s.ClientURL+"/metrics")
			if bytes := sealedBytes(t, s); bytes > 6<<20 || !strings.Contains(metrics, pending+"0\n") {
				return Wanted("%d bytes", bytes)
			}
			return nil
		})
	}
	hash := func() uint32 {
		c, ctx := Connect(t, s)
		reply, err := c.HashKV(ctx, s.ClientURL, 36)
		Must(t, err)
		return reply.Hash
	}

	fillSegment()
	awaitCompression()
	before := hash()

	s.Install(Programs(t).Server)
	restart(s)
	fillSegment()
	awaitCompression()

	s.CloseConn()
	s.Kill()
	Begun(s)
	if after := hash(); after != before {
		t.Errorf("the hash is %d, and was %d", after, before)
	}
	c, ctx := Connect(t, s)
	reply, err := c.Get(ctx, "key/", clientv3.WithPrefix())
	Must(t, err)
	for number, value := range values {
		if string(reply.Kvs[number].Value) != value {
			t.Fatalf("value %d has changed", number)
		}
	}

	p.start(s)
	p.expect(RunTool(t, "", p.quorate, "ctl", "get", "key/003", "--print-value-only", "--backup", p.path), 0, values[3])
	Stop(s)
	p.expect(RunTool(t, "", p.quorate, "utl", "check", s.DataDir), 0, "")
}

func TestCompressionCanBeTurnedOff(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd compresses nothing")
	}
	s := Single(t, Programs(t).Server, "--quorate-compression=false")
	for number := range 350 {
		PutKey(t, s, fmt.Sprint("key/", number), text(number, 1_000))
	}
	Eventually(t, ReadyLimit, "the decision about the full segment", func() error {
		if _, metrics := Page(t, s.ClientURL+"/metrics"); !strings.Contains(metrics, "\nquorate_store_compression_pending_segments 0\n") {
			return Wanted("it waits")
		}
		return nil
	})
	if bytes := sealedBytes(t, s); bytes < 8<<20 {
		t.Errorf("the full segment has %d bytes", bytes)
	}
}
