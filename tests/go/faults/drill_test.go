package faults

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// event is one thing that operators do or suffer. Its function repairs what does not heal by itself.
type event struct {
	name   string
	happen func(*applications)
}

var events = []event{
	{"a rolling restart", (*applications).restartAll},
	{"new certificates", (*applications).replaceAuthority},
	{"lost volumes", (*applications).loseTwoVolumes},
	{"a partition", (*applications).cutTwoOff},
	{"a slow disk", (*applications).slowOneDisk},
	{"an outage of the backup's storage", (*applications).loseStorage},
	{"an audit log that fails", (*applications).loseAuditLog},
	{"a recovery", (*applications).recoverCluster},
}

// TestDrill takes the cluster of the production checklist through an upgrade from LAST_RELEASE and then through all events, in rounds.
// DRILL_SEED draws their order, the replicas and the leader priorities. It ends after one round, or after DRILL_SECONDS. Only what
// clients see is judged.
func TestDrill(t *testing.T) {
	t.Parallel()
	old := LastRelease(t)
	seed, length := Setting(t, "DRILL_SEED", 3), time.Duration(Setting(t, "DRILL_SECONDS", 0))*time.Second
	t.Logf("DRILL_SEED=%d", seed)
	a := startApplications(newSite(t, old, uint64(seed)))

	began := time.Now()
	var uses []use
	pass := func(e event) {
		e.happen(a)
		a.awaitRoles()
		a.judge()
		a.isRecovering.Store(false)
		a.judgeHealth()
		uses = append(uses, a.measure())
		t.Logf("%5.0f s  %-34s %s", time.Since(began).Seconds(), e.name, uses[len(uses)-1])
		if t.Failed() {
			t.FailNow()
		}
	}

	pass(event{"the upgrade", (*applications).upgrade})
	for round := 0; round == 0 || time.Since(began) < length; round++ {
		for _, number := range a.random.Perm(len(events)) {
			if round == 0 || time.Since(began) < length {
				pass(events[number])
			}
		}
	}

	a.judgeBackup()
	a.await("compression", a.isCompressed)
	a.judgeUse(uses)
	a.locked(func() {
		if t.Logf("%+v", a.counts); a.counts.terms == 0 {
			t.Error("no leader has finished its command")
		}
	})
}

func (a *applications) upgrade() {
	for _, member := range a.Members {
		member.Install(Programs(a.t).Server)
		member.AddFlags(a.priorityFlag(member))
	}
	a.restartVoters()
	a.awaitLevel(newestLevel, a.Members...)
	a.addReplicas()
	a.awaitPreferredLeader()
}

// restartVoters also starts members that are down.
func (a *applications) restartVoters() {
	for _, number := range a.random.Perm(len(a.voters)) {
		a.restart(a.voters[number])
		a.StartAll()
		a.goOn("after a restart")
	}
}

// restartAll kills a replica, which is down during the first restart and catches up during the others.
func (a *applications) restartAll() {
	replica := a.anyOf(a.replicas)
	replica.Kill()
	replica.CloseConn()
	a.restartVoters()
}

// replaceAuthority makes every certificate of before worthless. Clients then need their new files for the next connection.
func (a *applications) replaceAuthority() {
	for _, authority := range []string{"clients", "members"} {
		for _, step := range []string{"add", "renew", "retire"} {
			a.must("cert", "authority", step, "prod", authority)
		}
	}
	a.restart(a.Members[0])
}

// loseTwoVolumes lets a voter and a replica join at the same time. Each must get its own role back.
func (a *applications) loseTwoVolumes() {
	a.loseVolume(a.anyOf(a.voters))
	a.loseVolume(a.anyOf(a.replicas))
	a.goOn("without a voter and a replica")
	a.StartAll()
}

// cutTwoOff leaves a voter and a replica to each other and their clients. They are no quorum.
func (a *applications) cutTwoOff() {
	victim, replica := a.anyOf(a.voters), a.anyOf(a.replicas)
	apart := map[int]bool{a.number(victim): true, a.number(replica): true}
	a.net.set(func(from, to int) link {
		return link{cut: member(from) && member(to) && apart[from] != apart[to]}
	})
	defer a.net.calm()

	a.goOn("in a partition")

	// The probes of both members wait for their timeouts side by side.
	isReady := make(chan bool, 1)
	go func() { isReady <- a.isReady(replica) }()
	a.awaitUnhealthy(victim)
	if <-isReady {
		a.t.Errorf("%s is ready without a quorum", replica.Name)
	}
	a.await("the instances at "+replica.Name, func() error { return a.isPublished(replica) })
}

func (a *applications) slowOneDisk() {
	disk := a.disks[a.any()]
	disk.syncTime.Store(int64(150 * time.Millisecond))
	defer disk.syncTime.Store(0)
	a.goOn("with a slow disk")
	a.judgeHealth()
}

func (a *applications) loseStorage() {
	Must(a.t, os.Rename(a.path("backup"), a.path("away")))
	a.await("the problem of the backup", func() error {
		if said, err := a.operate(a.asRoot("backup", "status")...); err == nil {
			return Wanted("%s", said)
		}
		return nil
	})
	a.goOn("without the storage")
	Must(a.t, os.Rename(a.path("away"), a.path("backup")))
	a.await("the backup", func() error { _, err := a.operate(a.asRoot("backup", "status")...); return err })
}

func (a *applications) loseAuditLog() {
	victim := a.any()
	Must(a.t, os.Rename(a.auditFolder(victim), a.path("away")))
	a.awaitUnhealthy(victim)
	a.goOn("beside a member that refuses them")
	Must(a.t, os.Rename(a.path("away"), a.auditFolder(victim)))
}

var announcement = regexp.MustCompile(`the data of revision (\d+) with .*, as revision (\d+)`)

// recoverCluster takes two disasters in turn. The longer one comes second, so a single round leaves it to the story of docs/sites.md.
func (a *applications) recoverCluster() {
	a.isRecovering.Store(true)
	if a.recoveries++; a.recoveries%2 == 0 {
		a.loseFirstSite()
	} else {
		a.loseMostVolumes()
	}

	for _, member := range a.Members {
		member.CloseConn()
		aside, _ := filepath.Glob(filepath.Join(member.DataDir, "before-recovery-*"))
		for _, folder := range aside {
			Must(a.t, os.RemoveAll(folder))
		}
	}
}

// loseMostVolumes empties two or three voters and perhaps a replica, and follows docs/disaster-recovery.md.
func (a *applications) loseMostVolumes() {
	for _, number := range a.random.Perm(len(a.voters))[:2+a.random.IntN(2)] {
		a.loseVolume(a.voters[number])
	}
	if a.random.IntN(2) == 0 {
		a.loseVolume(a.anyOf(a.replicas))
	}
	a.StartAll()

	said := a.recoverAt(a.voters[0])
	a.forgiveAnnounced(said)
	a.takeVotesBack(said)
}

// recoverAt runs the command on a member's host, and returns what it prints.
func (a *applications) recoverAt(own *Server, flags ...string) (said string) {
	var peers []string
	for _, member := range a.Members {
		peers = append(peers, member.Name+"="+member.PeerURL)
	}
	line := slices.Concat([]string{"recover", "--yes", fmt.Sprintf("--lock-pause=%ds", sessionSeconds), "--name", own.Name, "--initial-cluster-token=tests",
		"--listen-peer-urls", own.PeerURL, "--initial-advertise-peer-urls", own.PeerURL, "--initial-cluster", strings.Join(peers, ",")},
		a.memberFlags(own), flags)

	// It changes nothing while a member is still starting, or has not noticed the loss.
	a.await("the recovery", func() (err error) {
		said, err = a.launch(a.hosts[own], line...).outcome()
		if err != nil && !strings.Contains(said, "Nothing was changed") && !strings.Contains(said, "no answer") {
			a.t.Fatal(err)
		}
		return err
	})
	a.t.Log(said)
	return said
}

func (a *applications) forgiveAnnounced(said string) {
	revisions := announcement.FindStringSubmatch(said)
	if revisions == nil {
		a.t.Fatalf("the recovery does not say what it has kept: %s", said)
	}
	kept, _ := strconv.ParseInt(revisions[1], 10, 64)
	begun, _ := strconv.ParseInt(revisions[2], 10, 64)
	a.forgive(kept, begun)
}

func (a *applications) isReady(member *Server) bool {
	reply, err := member.HTTP().Get(member.ClientURL + "/readyz")
	if err != nil {
		return false
	}
	reply.Body.Close()
	return reply.StatusCode == 200
}

// verdicts are what the probes and `ctl health` say of a member.
func (a *applications) verdicts(member *Server) (healthy []string) {
	if a.isReady(member) {
		healthy = append(healthy, "/readyz")
	}
	if member.Healthy() == nil {
		healthy = append(healthy, "/health")
	}
	if _, err := a.operate(a.ctl(member.ClientURL, "root", "health", "--command-timeout=2s")...); err == nil {
		healthy = append(healthy, "ctl health")
	}
	return healthy
}

func (a *applications) writesThrough(member *Server) error {
	_, err := a.operate(a.ctl(member.ClientURL, "root", "put", "probe", "x")...)
	return err
}

// judgeHealth wants a write to work through every member that is called healthy before and after it. An election may fail one write.
func (a *applications) judgeHealth() {
	for _, member := range a.Members {
		before := a.verdicts(member)
		if len(before) == 0 || a.writesThrough(member) == nil {
			continue
		}
		if err := a.writesThrough(member); err != nil && len(a.verdicts(member)) > 0 {
			a.t.Errorf("%s is healthy for %v, but a write fails: %v", member.Name, before, err)
		}
	}
}

// awaitUnhealthy waits until a member refuses writes. Nothing may call it healthy then.
func (a *applications) awaitUnhealthy(member *Server) {
	a.await("a refused write", func() error {
		if _, err := a.operate(a.ctl(member.ClientURL, "root", "put", "probe", "x", "--command-timeout=2s")...); err == nil {
			return Wanted("it works")
		}
		return nil
	})
	if healthy := a.verdicts(member); len(healthy) > 0 {
		a.t.Errorf("writes through %s fail, but it is healthy for %v", member.Name, healthy)
	}
	if page, _ := a.operate(a.asRoot("top", "--once")...); strings.Contains(page, " healthy ") {
		a.t.Errorf("writes through %s fail, but top shows:\n%s", member.Name, page)
	}
}

// judgeBackup wants the backup to reach the present revision, and to be whole.
func (a *applications) judgeBackup() {
	var present int64
	a.await("the revision", func() (err error) { _, present, err = a.ledger(a.client); return err })
	a.await("the upload", func() error {
		said, err := a.operate(a.asRoot("backup", "status")...)
		var uploaded int64
		_, rest, _ := strings.Cut(said, "Uploaded: revision ")
		if fmt.Sscan(rest, &uploaded); err == nil && uploaded < present {
			err = Wanted("%s", said)
		}
		return err
	})
	a.must("backup", "verify", a.path("backup"), "--key-file=backup.key")
}

func (a *applications) isCompressed() error {
	page := a.page(a.Members[0], "/metrics")
	figure := func(name string) float64 {
		value, _ := strconv.ParseFloat(regexp.MustCompile(`\n` + name + ` (.*)`).FindStringSubmatch(page)[1], 64)
		return value
	}
	if files, data := figure("quorate_store_file_bytes"), figure("etcd_mvcc_db_total_size_in_bytes"); files > 0.8*data {
		return Wanted("%.0f bytes of files for %.0f of data", files, data)
	}
	return nil
}

// use is the most that one process takes of each of the resources.
type use [len(resources)]int

// resources have a slack each: so much may come and go without a leak.
var resources = [...]struct {
	name  string
	slack int
}{{"MiB of a member", 64}, {"files", 32}, {"MiB on disk", 128}, {"MiB of a command", 8}, {"files", 8}}

func (u use) String() string {
	var parts []string
	for number, resource := range resources {
		parts = append(parts, fmt.Sprintf("%3d %s", u[number], resource.name))
	}
	return strings.Join(parts, ", ")
}

func (a *applications) measure() (most use) {
	note := func(at, pid int) {
		var pages int
		statm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
		fmt.Sscan(string(statm), new(int), &pages)
		files, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
		most[at], most[at+1] = max(most[at], pages*os.Getpagesize()>>20), max(most[at+1], len(files))
	}
	for _, p := range a.lasting {
		note(3, p.Process.Pid)
	}

	for _, member := range a.Members {
		note(0, member.PID())
		var bytes int64
		filepath.Walk(member.DataDir, func(_ string, file fs.FileInfo, err error) error {
			if err == nil {
				bytes += file.Size()
			}
			return nil
		})
		most[2] = max(most[2], int(bytes>>20))
	}
	return most
}

// judgeUse holds the peaks of the last third of the run against those of the time before.
func (a *applications) judgeUse(uses []use) {
	for number, resource := range resources {
		peak := func(uses []use) int {
			return slices.MaxFunc(uses, func(one, other use) int { return one[number] - other[number] })[number]
		}
		if before, last := peak(uses[:len(uses)*2/3]), peak(uses[len(uses)*2/3:]); last > before+before/4+resource.slack {
			a.t.Errorf("%s grow from %d to %d", resource.name, before, last)
		}
	}
}
