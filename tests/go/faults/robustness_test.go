package faults

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	etcdtraffic "go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	. "quorate/tests/harness"
)

// searchLimit only ends a search that would not end. A usual one takes less than a second.
const searchLimit = 3 * time.Minute

func init() {
	// On a busy machine, most calls would miss etcd's 200 ms, and a call without a reply shows little.
	etcdtraffic.RequestTimeout = callLimit
}

var loads = []struct {
	name    string
	traffic etcdtraffic.Traffic
}{{"etcd", etcdtraffic.EtcdPutDeleteLease}, {"Kubernetes", etcdtraffic.Kubernetes}}

// A trial is one fault on a new cluster. Histories stay short, because the time of the search grows quickly with their failed calls.
type trial struct {
	nemesis
	// first returns the program with which the members start.
	first func(*testing.T) string
	run   func(*recorder)
}

func trials() []trial {
	present := func(t *testing.T) string { return Programs(t).Server }
	all := []trial{
		{nemesis{name: "Snapshot", flags: []string{"--snapshot-count=10", "--snapshot-catchup-entries=5"}}, present, snapshotUnderWatchers},
		{nemesis{name: "Upgrade", ours: true}, func(t *testing.T) string { return LastRelease(t) }, changeEachMember},
		{nemesis{name: "Takeover", ours: true}, func(t *testing.T) string { return Programs(t).Peer }, changeEachMember},
	}
	for _, n := range nemeses {
		// Two nemeses make writes of their own, which the model would not know. The trial Snapshot takes the place of the first.
		switch n.name {
		case "SlowFollower":
			continue
		case "SteppedClocks":
			n.strike = stepRunningClocks
		}
		all = append(all, trial{n, present, func(r *recorder) { n.strike(r.field) }})
	}
	return all
}

// CI runs these trials, with the two kinds of traffic in turn. The release check runs every trial with both.
var trialsOfCI = []string{"Snapshot", "Upgrade", "Takeover", "KillAll", "CutLeader", "Replacement", "Defragmentation"}

// TestRobustness lets the model and the validators of etcd's robustness suite judge its traffic under our faults. ROBUSTNESS_MINUTES
// repeats all trials with new seeds for that long.
func TestRobustness(t *testing.T) {
	t.Parallel()
	seed, length := uint64(Setting(t, "FAULTS_SEED", 1)), time.Duration(Setting(t, "ROBUSTNESS_MINUTES", 0))*time.Minute
	wanted, ours := os.Getenv("FAULTS_SCENARIOS"), OursIsQuorate(t)
	runsAll := ByTier(length > 0 || wanted != "", true)

	for began, isFirst := time.Now(), true; isFirst || time.Since(began) < length && !t.Failed(); seed, isFirst = seed+1, false {
		t.Run("round", func(t *testing.T) {
			for _, trial := range trials() {
				if wanted != "" && !slices.Contains(strings.Split(wanted, ","), trial.name) || trial.ours && !ours {
					continue
				}
				for kind, load := range loads {
					if at := slices.Index(trialsOfCI, trial.name); runsAll || at >= 0 && at%len(loads) == kind {
						t.Run(trial.name+" "+load.name, func(t *testing.T) { trial.judge(t, seed, load.traffic) })
					}
				}
			}
		})
	}
}

func (trial trial) judge(t *testing.T, seed uint64, load etcdtraffic.Traffic) {
	t.Parallel()
	t.Logf("FAULTS_SEED=%d FAULTS_SCENARIOS=%s", seed, trial.name)
	trial.flags = slices.Concat(trial.flags, []string{"--watch-progress-notify-interval=150ms"})
	r := newField(t, trial.first(t), seed, trial.nemesis).record(load)
	r.compactOften()
	r.traffic.goesOn("the start", 3*enough)

	trial.run(r)
	r.followReplacement()
	r.AwaitReady()
	r.traffic.goesOn("the fault", 3*enough)

	seen := r.stop()
	r.Equal()
	if err := seen.judge(zaptest.NewLogger(t, zaptest.Level(zap.ErrorLevel)), searchLimit); err != nil {
		t.Error(err)
	}
	t.Log(seen.summary())
}

// snapshotUnderWatchers cuts a follower off until it needs a snapshot. It runs all the while, and keeps its watchers.
func snapshotUnderWatchers(r *recorder) {
	behind := r.Followers()[0]
	alone := r.number(behind)
	r.net.set(func(from, to int) link {
		return link{cut: member(from) && member(to) && (from == alone) != (to == alone)}
	})

	writer := r.client(r.relays[slices.Index(r.Members, r.others(behind)[0])].url)
	// The leader sends up to 40 appends without a reply, and they arrive after the cut. None of them may hold a large value.
	for range 40 {
		r.put(writer, "little", 0)
	}
	// The leader keeps 16 MiB of its log.
	for range 24 {
		r.put(writer, "much", 1<<20)
	}

	r.net.calm()
	behind.AwaitLog("received and saved database snapshot")
}

// changeEachMember gives each member the present program, the followers first.
func changeEachMember(r *recorder) {
	for _, s := range append(r.Followers(), r.Leader()) {
		r.Change(s, syscall.SIGTERM, Programs(r.t).Server)
		r.traffic.goesOn("the change of "+s.Name, 3*enough)
	}
}
