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

// text returns a value of 500 KB that shrinks to less than a tenth.
func text(number int) string {
	var value strings.Builder
	for line := range 10_000 {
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

func TestAFolderOfAnEarlierReleaseIsCompressedAndStaysWhole(t *testing.T) {
	t.Parallel()
	OnEachEarlier(t, folderIsCompressed)
}

func folderIsCompressed(t *testing.T, earlier string) {
	p := newPlace(t)
	s := Single(t, earlier)
	hash := func() uint32 {
		c, ctx := Connect(t, s)
		reply, err := c.HashKV(ctx, s.ClientURL, 36)
		Must(t, err)
		return reply.Hash
	}
	for number := range 35 {
		PutKey(t, s, fmt.Sprintf("key/%02d", number), text(number))
	}
	before := hash()

	// The upgrade compresses the full segment if the earlier release has not, and the further puts fill another one.
	s.Install(Programs(t).Server)
	restart(s)
	for number := 35; number < 68; number++ {
		PutKey(t, s, fmt.Sprintf("key/%02d", number), text(number))
	}
	Eventually(t, ReadyLimit, "the compression of two segments", func() error {
		_, metrics := Page(t, s.ClientURL+"/metrics")
		if bytes := sealedBytes(t, s); bytes > 6<<20 || !strings.Contains(metrics, "\nquorate_store_compression_pending_segments 0\n") {
			return Wanted("%d bytes", bytes)
		}
		return nil
	})

	s.CloseConn()
	s.Kill()
	Begun(s)
	if after := hash(); after != before {
		t.Errorf("the hash is %d, and was %d", after, before)
	}
	c, ctx := Connect(t, s)
	reply, err := c.Get(ctx, "key/", clientv3.WithPrefix())
	Must(t, err)
	for number := range 68 {
		if string(reply.Kvs[number].Value) != text(number) {
			t.Fatalf("value %d has changed", number)
		}
	}

	p.start(s)
	p.expect(RunTool(t, "", p.quorate, "ctl", "get", "key/03", "--print-value-only", "--backup", p.path), 0, text(3))
	Stop(s)
	p.expect(RunTool(t, "", p.quorate, "utl", "check", s.DataDir), 0, "")
}
