package backup

import (
	"fmt"
	"io"
	"net"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// deleteAmongWrites deletes the prefix "web/", and then writes there again. It returns the revision of the deletion.
func deleteAmongWrites(p *place, s *Server) int64 {
	PutKey(p.t, s, "web/lost", "old")
	deletion := PutKey(p.t, s, "web/rewritten", "old") + 1
	p.expect(p.ctl(s, "del", "web/", "--prefix"), 0, "2")
	PutKey(p.t, s, "web/rewritten", "new")
	PutKey(p.t, s, "web/created", "new")
	return deletion
}

func undoOnly(p *place, s *Server, deletion int64, flags ...string) {
	line := append([]string{"rollback", "web/", fmt.Sprint("--undo=", deletion)}, flags...)
	p.expect(p.ctl(s, line...), 0, `keep    "web/rewritten"`)
	p.expect(p.ctl(s, "get", "web/", "--prefix"), 0, "web/created\nnew\nweb/lost\nold\nweb/rewritten\nnew\n")
}

func TestADeletionThatWasCompactedIsUndoneWithoutTheLaterWrites(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	deletion := deleteAmongWrites(p, s)
	p.expect(p.ctl(s, "compaction", p.write(s, "later")), 0, "compacted")

	undoOnly(p, s, deletion, "--backup", p.path)
}

func TestARollbackThatUndoesLaterWritesSaysHowToGetThemBack(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	deletion := deleteAmongWrites(p, s)

	got := p.ctl(s, "rollback", "web/", fmt.Sprint("--to=", deletion-1))
	p.expect(got, 0, "undoes the later writes of 2 keys")
	flags := regexp.MustCompile(`with --undo=REVISION(,\d+)`).FindStringSubmatch(got.Stderr)
	if flags == nil {
		t.Fatal(got.Stderr)
	}
	p.expect(p.ctl(s, "rollback", "web/", fmt.Sprint("--undo=", deletion, flags[1])), 0, "Rolled back 2 keys")
	p.expect(p.ctl(s, "get", "web/", "--prefix"), 0, "web/created\nnew\nweb/lost\nold\nweb/rewritten\nnew\n")
}

func TestAMistakeAmongGoodWritesIsUndoneRevisionByRevision(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	PutKey(t, s, "web/a", "old")
	PutKey(t, s, "web/b", "old")
	bad := []int64{PutKey(t, s, "web/a", "bad"), PutKey(t, s, "web/b", "bad")}
	PutKey(t, s, "web/a", "good")
	PutKey(t, s, "web/c", "good")
	bad = append(bad, PutKey(t, s, "web/a", "bad"), PutKey(t, s, "web/b", "worse"))

	for _, revision := range slices.Backward(bad) {
		p.expect(p.ctl(s, "rollback", "web/", fmt.Sprint("--undo=", revision), "--compare-values"), 0, "to write")
	}
	p.expect(p.ctl(s, "get", "web/", "--prefix"), 0, "web/a\ngood\nweb/b\nold\nweb/c\ngood\n")
}

func TestUndoTakesRevisionsOrRangesAndNoOtherPoint(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	for _, key := range []string{"web/2", "web/3", "web/4", "web/5"} {
		PutKey(t, s, key, "")
	}

	for _, value := range []string{"0", "1", "-3", "3-", "4-3", "3,", "", "10m ago"} {
		p.expect(p.ctl(s, "rollback", "web/", "--undo="+value), 128, "--undo takes")
	}
	p.expect(p.ctl(s, "rollback", "web/", "--undo=4", "--to=2"), 128, "give either")
	p.expect(p.ctl(s, "rollback", "web/"), 128, "give either")
	for _, value := range []string{"6", "5-6", "3,6"} {
		p.expect(p.ctl(s, "rollback", "web/", "--undo="+value), 1, "future revision")
	}

	p.expect(p.ctl(s, "rollback", "web/", "--undo=3", "--undo=5", "--dry-run"), 0, "delete  \"web/3\"\ndelete  \"web/5\"\n2 keys")
	p.expect(p.ctl(s, "rollback", "web/", "--undo=3-4"), 0, "Rolled back 2 keys")
	p.expect(p.ctl(s, "get", "web/", "--prefix", "--keys-only"), 0, "web/2\n\nweb/5\n")
}

func TestUndoTakesBothPointsFromAnotherClustersBackup(t *testing.T) {
	p := newPlace(t)
	other := Single(t, Programs(t).Server)
	p.start(other)
	deletion := deleteAmongWrites(p, other)
	p.write(other, "uploaded")
	series := regexp.MustCompile(`Order: (.*)`).FindStringSubmatch(p.await(other, 0, "Order:"))[1]

	s := Single(t, Programs(t).Server)
	for _, key := range []string{"web/created", "web/rewritten", "elsewhere"} {
		PutKey(t, s, key, "new")
	}
	undoOnly(p, s, deletion, "--backup", p.path, "--backup-order", series)
}

// An accident is a store whose writes are undone, with the events of one source.
type accident struct {
	*place
	server   *Server
	client   *clientv3.Client
	isBackup bool
	isEtcd   bool
}

func fromEachSource(t *testing.T, test func(a accident)) {
	t.Parallel()
	for _, source := range []string{"Quorate", "etcd", "backup"} {
		t.Run(source, func(t *testing.T) {
			a := accident{place: newPlace(t), isBackup: source == "backup", isEtcd: source == "etcd"}
			program := Programs(t).Server
			if a.isEtcd {
				program = Programs(t).Peer
			}
			a.server = Single(t, program)
			a.client = Client(t, a.server)
			if a.isBackup {
				a.start(a.server)
				a.write(a.server, "the first copy is uploaded")
			}
			test(a)
		})
	}
}

// commit returns the revision of a write. With a backup, it compacts the history, so that no one state has two versions of a key.
func (a accident) commit(operations ...clientv3.Op) int64 {
	reply, err := a.client.Txn(a.t.Context()).Then(operations...).Commit()
	Must(a.t, err)
	if a.isBackup {
		_, err = a.client.Compact(a.t.Context(), reply.Header.Revision)
		Must(a.t, err)
	}
	return reply.Header.Revision
}

func (a accident) put(key, value string, options ...clientv3.OpOption) int64 {
	return a.commit(clientv3.OpPut("web/"+key, value, options...))
}

func (a accident) delete(prefix string) int64 {
	return a.commit(clientv3.OpDelete("web/"+prefix, clientv3.WithPrefix()))
}

// undo runs the rollback, and checks what it says and what the keys are afterwards.
func (a accident) undo(revisions []int64, said, keys string, flags ...string) {
	a.t.Helper()
	line := []string{"rollback", "web/", "--undo=" + strings.ReplaceAll(strings.Trim(fmt.Sprint(revisions), "[]"), " ", ",")}
	if a.isBackup {
		a.write(a.server, "uploaded")
		line = append(line, "--backup", a.path)
	}
	got := a.ctl(a.server, append(line, flags...)...)

	if stored := strings.Join(strings.Fields(a.ctl(a.server, "get", "web/", "--prefix").Stdout), " "); stored != keys {
		a.t.Errorf("%v left %q instead of %q", line, stored, keys)
	}
	a.expect(got, 0, said)
}

func TestAnUndoRestoresNoKeyThatWasWrittenAndDeletedAgain(t *testing.T) {
	fromEachSource(t, func(a accident) {
		a.put("a", "old")
		a.put("b", "stale")
		first := a.delete("")
		good := a.put("b", "good")
		second := a.delete("")

		a.undo([]int64{first}, fmt.Sprintf(`keep    "web/b": changed again since, at %d-%d`, good, second), "web/a old")
		a.undo([]int64{second}, "1 key to write", "web/a old", "--dry-run")
		a.undo([]int64{second}, "A deletion of a missing key leaves no trace", "web/a old web/b good")
		a.undo([]int64{first, second}, "0 keys to write", "web/a old web/b good")
	})
}

func TestAnUndoKeepsALaterWriteOfTheMistakesValue(t *testing.T) {
	fromEachSource(t, func(a accident) {
		a.put("a", "3")
		bad := []int64{a.put("a", "0")}
		a.put("a", "5")
		a.put("a", "0")

		a.undo(bad, "and is again as the mistake left it", "web/a 0")
		a.undo(bad, "Rolled back 1 key", "web/a 3", "--compare-values")
	})
}

func TestAMissedRevisionIsUndoneTogetherWithTheFirstRollback(t *testing.T) {
	fromEachSource(t, func(a accident) {
		a.put("a", "good")
		deletion, bad := a.delete(""), a.put("a", "bad")
		a.undo([]int64{bad}, "Rolled back 1 key", "")
		rollback := a.commit()

		a.undo([]int64{deletion, bad}, fmt.Sprint("changed again since, at ", rollback), "")
		a.undo([]int64{deletion, bad, rollback}, "Rolled back 1 key", "web/a good")
	})
}

// The second deletion is in the history of no key that existed before the first.
func TestTheHistoryOfAPrefixShowsEachDeletion(t *testing.T) {
	fromEachSource(t, func(a accident) {
		put := a.commit(clientv3.OpPut("web/a", ""), clientv3.OpPut("web/b", ""), clientv3.OpPut("web/c", ""), clientv3.OpPut("web/d", ""))
		a.delete("")
		a.commit(clientv3.OpPut("webhook", ""))
		a.put("e", "")
		a.commit(clientv3.OpDelete("web/e"), clientv3.OpPut("web/f", ""))
		line := []string{"history", "web/", "--prefix"}
		if a.isBackup {
			a.write(a.server, "uploaded")
			a.expect(a.ctl(a.server, line...), 0, "For earlier changes, add --backup")
			line = append(line, "--backup", a.path)
		}

		author := `(\S+Z, from 127\S+, )`
		if a.isEtcd {
			author = ""
		}
		expected := fmt.Sprintf(`^%[1]srevision %[2]d: put 4 keys: "web/a", "web/b", "web/c", \.\.\.
%[1]srevision %[3]d: deleted 4 keys: "web/a", "web/b", "web/c", \.\.\.
%[1]srevision %[4]d: put 1 key: "web/e"
%[1]srevision %[5]d: put 1 key and deleted 1 key: "web/e", "web/f"
$`, author, put, put+1, put+3, put+4)
		if got := a.ctl(a.server, line...); got.Code != 0 || !regexp.MustCompile(expected).MatchString(got.Stdout) {
			a.t.Errorf("%+v", got)
		}
		a.expect(a.ctl(a.server, append(line, "-w", "json")...), 0, fmt.Sprintf(`"deleted":1,"first_keys":["web/e","web/f"],"put":1,"revision":%d`, put+4))
	})
}

func TestTheHistoryOfAPrefixFailsIfItsAuthorsAreCompactedMeanwhile(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	// The list is larger than a pipe's buffer.
	var last int64
	for range 100 {
		last = PutKey(t, s, "web/"+strings.Repeat("k", 4000), "")
	}

	var said strings.Builder
	command := exec.CommandContext(t.Context(), p.quorate, "ctl", "--endpoints", s.ClientURL, "history", "web/", "--prefix")
	command.Stderr = &said
	list, err := command.StdoutPipe()
	Must(t, err)
	Must(t, command.Start())
	_, err = list.Read(make([]byte, 1))
	Must(t, err)
	p.expect(p.ctl(s, "compaction", fmt.Sprint(last)), 0, "compacted")

	_, err = io.Copy(io.Discard, list)
	Must(t, err)
	if err := command.Wait(); err == nil || !strings.Contains(said.String(), "this list is incomplete") {
		t.Errorf("%v: %s", err, &said)
	}
}

func TestOneUndoTakesAllRevisionsOfAScript(t *testing.T) {
	fromEachSource(t, func(a accident) {
		a.put("a", "old")
		a.put("b", "old")
		a.put("c", "old")
		bad := []int64{a.put("a", "bad"), a.put("b", "bad"), a.put("c", "bad"), a.put("junk", "bad")}
		a.put("a", "good")
		a.put("d", "good")
		bad = append(bad, a.put("a", "bad"), a.delete("b"), a.put("b", "worse"), a.delete("d"))
		a.put("c", "good")

		a.undo(bad, "Rolled back 4 keys in 1 transaction", "web/a good web/b old web/c good web/d good")
	})
}

func TestAnUndoNamesTheKeysThatItSkipsForTheirLease(t *testing.T) {
	fromEachSource(t, func(a accident) {
		lease, err := a.client.Grant(a.t.Context(), 1000)
		Must(a.t, err)
		a.put("plain", "old")
		a.put("worker", "old", clientv3.WithLease(lease.ID))

		a.undo([]int64{a.delete("")}, `skip    "web/worker": is or was on a lease`, "web/plain old")
		a.undo([]int64{a.put("plain", "old", clientv3.WithLease(lease.ID))}, `skip    "web/plain"`, "web/plain old")
	})
}

// This proxy withholds progress notifications, as a prefix does that is never quiet.
func TestAnUndoNeedsNoProgressNotificationOnceItsEventsReachTheEnd(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Peer)
	undo := fmt.Sprint("--undo=", deleteAmongWrites(p, s))
	p.expect(p.ctl(s.StartProxy(), "rollback", "web/", undo), 0, "Rolled back 1 key")
}

// distantReader delivers what it reads as late as a link to another region does.
type distantReader struct{ io.Reader }

func (r distantReader) Read(buffer []byte) (int, error) {
	count, err := r.Reader.Read(buffer)
	<-time.After(150 * time.Millisecond)
	return count, err
}

func TestAnUndoWorksOverALinkWithALongRoundTrip(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	undo := fmt.Sprint("--undo=", deleteAmongWrites(p, s))
	link, err := net.Listen("tcp", "127.0.0.1:0")
	Must(t, err)
	defer link.Close()
	go func() {
		for near, err := link.Accept(); err == nil; near, err = link.Accept() {
			if far, err := net.Dial("tcp", s.Endpoint()); err == nil {
				go func() { _, _ = io.Copy(far, near); far.Close() }()
				go func() { _, _ = io.Copy(near, distantReader{far}); near.Close() }()
			}
		}
	}()

	p.expect(p.run("ctl", "--endpoints", link.Addr().String(), "rollback", "web/", undo), 0, "Rolled back 1 key")
}

func TestAnUndoRefusesAnEtcdThatReportsProgressEarly(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Releases(t)[0])
	deletion := deleteAmongWrites(p, s)
	p.expect(p.ctl(s, "rollback", "web/", fmt.Sprint("--undo=", deletion)), 1, fmt.Sprint("--to=", deletion-1))
	p.expect(p.ctl(s, "history", "web/lost"), 1, "watch KEY")
}

func TestAnUndoTakesTheNameOfAPresentKeyForThatKey(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	undo := fmt.Sprint("--undo=", deleteAmongWrites(p, s))
	PutKey(t, s, "web", "later")
	p.expect(p.ctl(s, "rollback", "web", undo), 128, "could mean one key or a prefix")
}

func TestAnUndoSaysWhatItsSourceLacks(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	undo := fmt.Sprint("--undo=", deleteAmongWrites(p, s))
	p.expect(p.ctl(s, "compaction", p.write(s, "later")), 0, "compacted")

	p.expect(p.ctl(s, "rollback", "web/", undo), 1, "only a backup still has these keys")
	p.expect(p.ctl(s, "rollback", "web/", undo+",1000", "--backup", p.path), 1, "leads only to revision")
	p.expect(p.ctl(s, "get", "web/", "--prefix", "--keys-only"), 0, "web/created\n\nweb/rewritten\n")
	p.expect(p.ctl(s, "history", "web/"), 0, "add --prefix")
}

func TestARollbackThroughAProxyIsBoundToTheClusterBehindIt(t *testing.T) {
	p := newPlace(t)
	for _, program := range []string{Programs(t).Server, Programs(t).Peer} {
		s := Single(t, program)
		put, err := Client(t, s).Put(t.Context(), "web/a", "")
		Must(t, err)
		proxy := s.StartProxy()

		p.expect(p.ctl(proxy, "rollback", "web/", "--to=1", "--only-cluster=0"), 1, "Nothing was changed")
		p.expect(p.ctl(proxy, "rollback", "web/", "--to=1", fmt.Sprintf("--only-cluster=%x", put.Header.ClusterId)), 0, "Rolled back 1 key")
	}
}
