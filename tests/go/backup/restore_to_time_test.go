package backup

import (
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestARestoreToATimeHasOnlyTheWritesBeforeIt(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	p.write(s, "before")
	between := nextSecond(t, 3)
	p.write(s, "after")
	p.expect(p.ctl(s, "backup", "stop"), 0, "")

	for point, value := range map[string]string{between: "before", "end": "after"} {
		restored := NewServer(t, Programs(t).Server, "default")
		p.expect(p.backup("restore", "--to", point, "--data-dir", restored.DataDir), 0, "")
		p.expect(p.ctl(Begun(restored), "get", "k"), 0, value)
	}
}
