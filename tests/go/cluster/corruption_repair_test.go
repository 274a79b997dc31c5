package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

const rotKeys = 300

// needsQuorate skips what real etcd, in the place of the server under test, cannot do.
func needsQuorate(t *testing.T) {
	t.Helper()
	if !OursIsQuorate(t) {
		t.Skip("etcd neither repairs its data nor ends its alarms")
	}
}

func rotValue(number int) string {
	return fmt.Sprintf("value %05d %s", number, strings.Repeat("v", 4000))
}

func putAll(t *testing.T, s *Server) {
	t.Helper()
	client := Client(t, s)
	for number := range rotKeys {
		if _, err := client.Put(within(t), fmt.Sprintf("rot/%05d", number), rotValue(number)); err != nil {
			t.Fatal(err)
		}
	}
}

// putAllEverywhere also waits for the followers, which may lag behind an acknowledged write.
func putAllEverywhere(t *testing.T, c *Cluster) {
	t.Helper()
	putAll(t, c.Members[0])
	equal(t, c)
}

// find returns the data file of a member that holds a value, its content, and the value's offset.
func find(t *testing.T, s *Server, number int) (string, []byte, int) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(s.DataDir, "member", "store", "*", "*.seg"))
	Must(t, err)
	for _, path := range paths {
		content, err := os.ReadFile(path)
		Must(t, err)
		if at := bytes.Index(content, fmt.Appendf(nil, "value %05d ", number)); at >= 0 {
			return path, content, at
		}
	}
	t.Fatalf("no segment of %s holds value %d", s.Name, number)
	return "", nil, 0
}

func overwrite(t *testing.T, path string, at int, data []byte) {
	t.Helper()
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	Must(t, err)
	defer file.Close()
	_, err = file.WriteAt(data, int64(at))
	Must(t, err)
}

// flip changes one byte of a value where it lies in a member's data. The checksum tells.
func flip(t *testing.T, s *Server, number int) {
	t.Helper()
	path, content, at := find(t, s, number)
	overwrite(t, path, at+2000, []byte{^content[at+2000]})
}

// wipe zeroes a value and the head of its record, so that the file has no checksum left to prove a copy.
func wipe(t *testing.T, s *Server, number int) {
	t.Helper()
	path, _, at := find(t, s, number)
	overwrite(t, path, max(16, at-200), make([]byte, 2000))
}

// cutOff ends a data file where a value begins.
func cutOff(t *testing.T, s *Server, number int) {
	t.Helper()
	path, _, at := find(t, s, number)
	Must(t, os.Truncate(path, int64(at)))
}

// read answers what a member itself says of a key, and fails the test if that is wrong.
func read(t *testing.T, s *Server, number int) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
	defer cancel()
	request := &pb.RangeRequest{Key: fmt.Appendf(nil, "rot/%05d", number), Serializable: true}
	reply, err := pb.NewKVClient(s.Conn()).Range(ctx, request)
	if err != nil {
		return err
	}
	if len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != rotValue(number) {
		t.Fatalf("%s serves something else than was written as key %d", s.Name, number)
	}
	return nil
}

// repaired waits until a member got another store, serves all, and no alarm is left.
func repaired(t *testing.T, c *Cluster, s *Server) {
	t.Helper()
	Eventually(t, ReadyLimit, "the repair of "+s.Name, func() error {
		if !strings.Contains(s.LogText(), "this member's data was repaired from another member") {
			return errors.New("its log does not tell of it")
		}
		for number := range rotKeys {
			if err := read(t, s, number); err != nil {
				return fmt.Errorf("key %d: %w", number, err)
			}
		}
		return noAlarms(t, s)
	})
	equal(t, c)
}

func alarms(t *testing.T, s *Server) ([]*pb.AlarmMember, error) {
	ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
	defer cancel()
	reply, err := pb.NewMaintenanceClient(s.Conn()).Alarm(ctx, &pb.AlarmRequest{})
	if err != nil {
		return nil, err
	}
	return reply.Alarms, nil
}

func noAlarms(t *testing.T, s *Server) error {
	found, err := alarms(t, s)
	if err == nil && len(found) > 0 {
		err = fmt.Errorf("alarms: %v", found)
	}
	return err
}

// Bytes of stored values change while the member runs: a transaction that compares one waits until the record came from another
// member, and so does a read. Nothing else is disturbed.
func TestARottenRecordIsRepaired(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := start(t)
	putAllEverywhere(t, c)
	for round, victim := range []*Server{c.Followers()[0], c.Leader()} {
		// A checkpoint brings all records to the file.
		victim.Signal(syscall.SIGTERM)
		victim.AwaitExit(ReadyLimit)
		c.Start(victim)
		c.AwaitReady()
		flip(t, victim, 7)
		flip(t, victim, 8)
		compare := clientv3.Compare(clientv3.Value("rot/00008"), "=", rotValue(8))
		reply, err := Client(t, victim).Txn(within(t)).If(compare).Then(clientv3.OpPut("compared", fmt.Sprint(round))).Commit()
		if err != nil || !reply.Succeeded {
			t.Fatalf("a comparison with a record that rotted: %v, %v", reply, err)
		}
		if err := read(t, victim, 7); err != nil {
			t.Fatalf("a record that rotted is answered with %v", err)
		}
		if got := repairMetric(t, victim, "records_total"); got != 2 {
			t.Errorf("%v records were repaired, expected 2", got)
		}
		if text := victim.LogText(); strings.Contains(text, "is not to be trusted") {
			t.Errorf("the whole store was given up:\n%s", text)
		}
		if err := noAlarms(t, victim); err != nil {
			t.Error(err)
		}
	}
	equal(t, c)
}

// The first scan begins a minute after a member's start. The members start before t.Parallel, so other tests use that minute.
func TestTheScanRepairsARecordThatNobodyReads(t *testing.T) {
	needsQuorate(t)
	c := start(t)
	putAllEverywhere(t, c)
	// The member without a scan starts first, so its scan would also come first.
	without, scanning := c.Members[1], c.Members[2]
	without.AddFlags("--quorate-scrub-rate=0")
	for _, s := range []*Server{without, scanning} {
		stopInOrder(s)
		c.Start(s)
		c.AwaitReady()
	}
	flip(t, scanning, 7)
	t.Parallel()

	Eventually(t, time.Minute+ReadyLimit, "a repair after a scan", func() error {
		if metricOf(t, scanning, "quorate_scrub_broken_total") == 0 || repairMetric(t, scanning, "records_total") != 1 {
			return Wanted("not yet")
		}
		return nil
	})
	Must(t, read(t, scanning, 7))
	if scanned := metricOf(t, without, "quorate_scrub_bytes_total"); scanned != 0 {
		t.Errorf("at the rate 0, a member has scanned %v bytes", scanned)
	}
}

// repairMetric reads one of the figures about repairs.
func repairMetric(t *testing.T, s *Server, name string) float64 {
	t.Helper()
	return metricOf(t, s, "quorate_repair_"+name)
}

func metricOf(t *testing.T, s *Server, name string) float64 {
	t.Helper()
	reply, err := s.HTTP().Get(s.ClientURL + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if value, found := strings.CutPrefix(line, name+" "); found {
			number, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			if err != nil {
				t.Fatal(err)
			}
			return number
		}
	}
	t.Fatalf("no %s", name)
	return 0
}

const (
	bulkKeys  = 1600
	bulkBytes = 64 << 10
)

// bulkValue does not shrink, so flip finds it in the files whether or not compression has had its turn.
func bulkValue(number int) string {
	noise := make([]byte, bulkBytes)
	rand.NewChaCha8([32]byte{byte(number), byte(number >> 8)}).Read(noise)
	return fmt.Sprintf("value %05d %s", number, noise)
}

// A member with 100 MB of which some records rot gets these records, and serves all others meanwhile. When it can't open its store,
// it gets what it does not have.
func TestARepairCostsWhatIsBroken(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := start(t)
	var writers sync.WaitGroup
	for writer := range 8 {
		client := Client(t, c.Members[writer%3])
		writers.Go(func() {
			for number := writer; number < bulkKeys; number += 8 {
				if _, err := client.Put(within(t), fmt.Sprintf("bulk/%05d", number), bulkValue(number)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	writers.Wait()
	victim := c.Followers()[0]
	get := func(number int) error {
		request := &pb.RangeRequest{Key: fmt.Appendf(nil, "bulk/%05d", number), Serializable: true}
		reply, err := pb.NewKVClient(victim.Conn()).Range(within(t), request)
		if err == nil && (len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != bulkValue(number)) {
			t.Fatalf("%s serves something else than was written as key %d", victim.Name, number)
		}
		return err
	}
	// A linearizable read waits until the member has all that was written; those of get don't.
	caughtUp := func() {
		t.Helper()
		if _, err := Client(t, victim).Get(within(t), "bulk/"); err != nil {
			t.Fatal(err)
		}
	}
	caughtUp()
	rotten := []int{3, 400, 401, 900}
	for _, number := range rotten {
		flip(t, victim, number)
	}
	slowest := time.Duration(0)
	for number := range bulkKeys {
		if number%5 != 0 && !slices.Contains(rotten, number) {
			continue
		}
		started := time.Now()
		if err := get(number); err != nil {
			t.Fatalf("key %d: %v", number, err)
		}
		if took := time.Since(started); !slices.Contains(rotten, number) {
			slowest = max(slowest, took)
		}
	}
	records, bytes := repairMetric(t, victim, "records_total"), repairMetric(t, victim, "record_bytes_total")
	t.Logf("%v records of %v bytes were fetched; the slowest read of another key took %v", records, bytes, slowest)
	if records != float64(len(rotten)) || bytes > float64(len(rotten)*(bulkBytes+200)) {
		t.Errorf("%v records of %v bytes were fetched for %d that rotted", records, bytes, len(rotten))
	}
	if strings.Contains(victim.LogText(), "is not to be trusted") {
		t.Error("the whole store was given up")
	}

	// A checkpoint closes the segment that grows, and a repair ends with one: what is written after it stands in a new segment,
	// which a start reads whole.
	Eventually(t, ReadyLimit, "the checkpoint after the repair", func() error {
		log := victim.LogText()
		if strings.LastIndex(log, "saved snapshot to disk") < strings.LastIndex(log, "repaired corrupt records") {
			return Wanted("no checkpoint since the repair")
		}
		return nil
	})
	if _, err := Client(t, c.Members[0]).Put(within(t), fmt.Sprintf("bulk/%05d", bulkKeys), bulkValue(bulkKeys)); err != nil {
		t.Fatal(err)
	}
	caughtUp()
	if err := get(bulkKeys); err != nil {
		t.Fatal(err)
	}
	victim.Signal(syscall.SIGTERM)
	victim.AwaitExit(ReadyLimit)
	cutOff(t, victim, bulkKeys)
	c.Start(victim)
	Eventually(t, ReadyLimit, "the repair", func() error { return get(bulkKeys) })
	sent, reused := repairMetric(t, victim, "snapshot_bytes_total"), repairMetric(t, victim, "reused_bytes_total")
	t.Logf("of the whole store %v bytes were fetched, %v were there", sent, reused)
	// The segment that was cut off comes as a whole, and has up to 16 MiB.
	if whole := float64(bulkKeys * bulkBytes); sent == 0 || sent > whole/5 || reused < whole*4/5 {
		t.Errorf("%v bytes were fetched, and %v were there, of %v", sent, reused, whole)
	}
	equal(t, c)
}

// A file that was cut off while the member was down keeps its store from being opened at all.
func TestARottenSegmentIsRepairedAtTheStart(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := start(t)
	putAllEverywhere(t, c)
	victim := c.Followers()[0]
	victim.Signal(syscall.SIGTERM)
	victim.AwaitExit(ReadyLimit)
	cutOff(t, victim, 123)
	c.Start(victim)
	repaired(t, c, victim)
	// It holds for later starts.
	victim.Signal(syscall.SIGTERM)
	victim.AwaitExit(ReadyLimit)
	c.Start(victim)
	c.AwaitReady()
	Eventually(t, ReadyLimit, "a read", func() error { return read(t, victim, 123) })
}

// A member alone has nobody to be repaired from: it serves what is whole, and says so.
func TestARottenRecordOfALoneMemberIsReported(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s := Single(t, Programs(t).Server)
	putAll(t, s)
	Eventually(t, ReadyLimit, "the records in their file", func() error {
		paths, err := filepath.Glob(filepath.Join(s.DataDir, "member", "store", "*", "*.seg"))
		if err != nil || len(paths) == 0 {
			return fmt.Errorf("no segment: %v", err)
		}
		content, err := os.ReadFile(paths[0])
		if err == nil && !bytes.Contains(content, []byte("value 00007 ")) {
			err = errors.New("not there")
		}
		return err
	})
	flip(t, s, 7)
	if err := read(t, s, 7); err == nil || !strings.Contains(err.Error(), "etcdserver: corrupt cluster") {
		t.Fatalf("a record that rotted is answered with %v", err)
	}
	Eventually(t, ReadyLimit, "the alarm", func() error {
		found, err := alarms(t, s)
		if err == nil && (len(found) != 1 || found[0].Alarm != pb.AlarmType_CORRUPT) {
			err = fmt.Errorf("alarms: %v", found)
		}
		return err
	})
	if err := read(t, s, 8); err != nil {
		t.Fatalf("the rest is not served: %v", err)
	}
	if _, err := Client(t, s).Put(within(t), "more", "x"); err != nil {
		t.Fatalf("nothing is written: %v", err)
	}

	// A new member could get no data.
	client := Client(t, s)
	if _, err := client.MemberAddAsLearner(within(t), []string{NewServer(t, Programs(t).Server, "m1").PeerURL}); !errors.Is(err, rpctypes.ErrCorrupt) {
		t.Fatalf("a learner is added with %v", err)
	}

	// The alarm ends when the record is no longer needed.
	reply, err := client.Put(within(t), "rot/00007", rotValue(7))
	Must(t, err)
	_, err = client.Compact(within(t), reply.Header.Revision, clientv3.WithCompactPhysical())
	Must(t, err)
	Eventually(t, ReadyLimit, "the end of the alarm", func() error { return noAlarms(t, s) })
	Must(t, read(t, s, 7))
}

// sealFile fills the newest data file with values that do not shrink.
func sealFile(t *testing.T, client *clientv3.Client) {
	noise := make([]byte, 1<<20)
	for number := range 18 {
		rand.NewChaCha8([32]byte{byte(number)}).Read(noise)
		_, err := client.Put(within(t), fmt.Sprint("noise/", number), string(noise))
		Must(t, err)
	}
}

func TestTheAlarmOfALoneMemberOutlivesARestartButNotARecovery(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	_, err := client.Put(within(t), "rot/00007", rotValue(7))
	Must(t, err)
	sealFile(t, client)
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)
	wipe(t, s, 7)
	s.Start("", "new")
	s.AwaitReady()
	if read(t, s, 7) == nil {
		t.Fatal("a broken record is served")
	}
	s.AwaitLog("alarm raised")

	// After a kill the alarm is only in the log, and a recovery applies it again.
	s.Kill()
	saved := NewServer(t, Programs(t).Server, "saved")
	said, err := exec.Command(Programs(t).Utility, "recover", s.DataDir, "--data-dir", saved.DataDir, "--name", saved.Name,
		"--initial-advertise-peer-urls", saved.PeerURL, "--yes").CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	saved.Start("", "new")
	saved.AwaitReady()
	Must(t, noAlarms(t, saved))

	// After a clean stop the alarm is in the checkpoint, and the start looks for its cause.
	s.Start("", "new")
	Eventually(t, ReadyLimit, "the second finding", func() error {
		if strings.Count(s.LogText(), "this is the only member") < 2 {
			return fmt.Errorf("not logged after a read with %v", read(t, s, 7))
		}
		return nil
	})
	// The member may have cleared the old alarm before it found the record again. This write comes after that.
	_, err = Client(t, s).Put(within(t), "more", "x")
	Must(t, err)
	Eventually(t, ReadyLimit, "the alarm", func() error {
		if found, err := alarms(t, s); len(found) == 0 {
			return fmt.Errorf("no alarm: %v", err)
		}
		return nil
	})
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)
	s.Start("", "new")
	s.AwaitLog("found a corrupt record before anybody was served")
}

// A member alone needs nobody if all the records that it still uses can be read.
func TestALoneMemberReplacesAFileWhoseDamageTouchesNoKey(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	t.Run("found at the start", func(t *testing.T) { replaceFileAlone(t, true) })
	t.Run("found by a snapshot", func(t *testing.T) { replaceFileAlone(t, false) })
}

func replaceFileAlone(t *testing.T, checksAtStart bool) {
	c := StartCluster(t, Programs(t).Server, 1, fmt.Sprint("--feature-gates=InitialCorruptCheck=", checksAtStart))
	s := c.Members[0]
	client := Client(t, s)
	put := func(key, value string) int64 {
		reply, err := client.Put(within(t), key, value)
		Must(t, err)
		return reply.Header.Revision
	}

	put("rot/00008", rotValue(7))
	sealFile(t, client)
	_, err := client.Compact(within(t), put("rot/00008", rotValue(8)), clientv3.WithCompactPhysical())
	Must(t, err)
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)

	flip(t, s, 7)
	paths, err := filepath.Glob(filepath.Join(s.DataDir, "member", "store", "*", "*.seg"))
	Must(t, err)
	c.Start(s)
	c.AwaitReady()
	if !checksAtStart {
		// The snapshot reads the whole file. Whether it succeeds does not matter here.
		if stream, err := Client(t, s).SnapshotWithVersion(within(t)); err == nil {
			io.Copy(io.Discard, stream.Snapshot)
			stream.Snapshot.Close()
		}
	}

	Eventually(t, ReadyLimit, "the removal of the damaged file", func() error {
		if _, err := os.Stat(paths[0]); err == nil {
			return errors.New("it is still there")
		}
		return read(t, s, 8)
	})
	Must(t, noAlarms(t, s))
}
