package backup

import (
	"fmt"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestARollbackBringsBackAValueOfTheLargestSize(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server, "--max-request-bytes=20000")
	c, ctx := Connect(t, s)
	large := strings.Repeat("v", 20_000)
	for _, err := c.Put(ctx, "app/a", large); err != nil && large != ""; _, err = c.Put(ctx, "app/a", large) {
		large = large[1:]
	}
	good := PutKey(t, s, "app/b", "small")

	p.expect(p.ctl(s, "del", "app/", "--prefix"), 0, "2")
	p.expect(p.ctl(s, "rollback", "app/", "--to", fmt.Sprint(good)), 0, "Rolled back 2 keys")
	p.expect(p.ctl(s, "get", "app/a"), 0, large)
}

func TestARollbackTakesNoOtherClustersValuesUnasked(t *testing.T) {
	p := newPlace(t)
	other := Single(t, Programs(t).Server)
	p.start(other)
	PutKey(t, other, "k", "first")
	revision := p.write(other, "of the other")
	p.expect(p.ctl(other, "backup", "stop"), 0, "")
	nextSecond(t, 2)

	s := Single(t, Programs(t).Server)
	p.expect(p.ctl(s, "rollback", "k", "--to", revision, "--backup", p.path), 1, "--backup-order=")
	p.start(s)
	p.write(s, "own")
	p.expect(p.ctl(s, "rollback", "k", "--to", revision, "--backup", p.path), 1, "--backup-order=")
	p.expect(p.ctl(s, "get", "k"), 0, "own")
}

func TestARollbackWritesOnlyKeysThatWereClearlyNamed(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	to := fmt.Sprint("--to=", PutKey(t, s, "app/db", "good"))
	for _, key := range []string{"app/db", "app/db-password", "app/db/pool", "orders/1"} {
		PutKey(t, s, key, "later")
	}

	for _, name := range []string{"app/db", "app/d", "ap", ""} {
		p.expect(p.ctl(s, "rollback", name, to), 128, "--prefix")
	}
	p.expect(p.ctl(s, "rollback", "", "--exact", to), 128, "the name is empty")
	p.expect(p.ctl(s, "rollback", "app/db", "--exact", to), 0, "Rolled back 1 key")
	p.expect(p.ctl(s, "rollback", "app/db", "--prefix", to), 0, "Rolled back 2 keys")
	p.expect(p.ctl(s, "rollback", "orders", to, "--dry-run"), 0, "1 key to write")
	p.expect(p.ctl(s, "rollback", "", "--prefix", to), 0, "Rolled back 1 key")
}
