package main

// The part rolling restarts each member of a large store in turn and then replaces one, at half of the program's largest load.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"quorate/tests/harness"
)

// A member that has not caught up after this time ends the column, so that the other program still gets its turn.
const catchUpLimit = 8 * time.Minute

// The store of 100,000 nodes has a million pods, and ten million versions before a compaction.
const versionsPerNode = 100

func downtime() time.Duration { return seconds(5) }

func rolling(ctx context.Context) {
	if *quorateLoad == 0 && *etcdLoad == 0 {
		largestLoad(ctx)
	}
	fill := time.Duration(*scale * float64(*fillTime))
	title := fmt.Sprintf("Restarts with %s of downtime and a replacement, at half of the largest load", downtime())
	singleTable(ctx, title, func(r *run) { restartAndReplace(r, fill) }, quorate, etcd)
}

type rollout struct {
	*kubeLoad
	cluster *harness.Cluster
	flags   []string
}

func restartAndReplace(r *run, fill time.Duration) {
	rate := *largestLoads[r.title] / 2
	if rate == 0 {
		r.Fatal("the largest load is not known: name it with -quorate-load or -etcd-load")
	}

	// Only the disk limits Quorate's store.
	flags := []string{"--quota-backend-bytes=1000000000000"}
	if r.subject == etcd {
		// By default etcd keeps 5,000 entries for a follower, and sends its whole database to one that has missed more.
		flags = []string{"--snapshot-catchup-entries=100000"}
	}
	c := r.start(3, flags...)
	o := &rollout{r.kubeLoad(c.Members), c, flags}
	o.fillFor(fill)
	o.addHistory()
	r.add("writes/s", math.Round(rate), perSecond)

	// This step also leaves a store that was compacted under writes, as any store in production is.
	o.balance(c.Members)
	before := o.step(c.Members, rate, stepLength(), 1)
	r.addMillis("before: write, p99", before.writes.quantile(0.99))
	r.add("before: failed calls", float64(before.failed()), plain)

	stop := o.play(rate, max(seconds(30), stepLength()))
	followers := c.Followers()
	o.measure("restart of a follower", func() (*harness.Server, time.Time) { return o.restart(followers[0]) })
	o.measure("restart of the other follower", func() (*harness.Server, time.Time) { return o.restart(followers[1]) })
	last := o.othersThan(followers...)[0]
	o.measure("restart of the leader", func() (*harness.Server, time.Time) { return o.restart(last) })
	o.measure("replacement", func() (*harness.Server, time.Time) { return o.replace(c.Followers()[0]) })

	o.outcome.Store(new(outcome))
	r.add("afterwards: events that did not arrive", float64(stop()), plain)
	r.add("afterwards: failed calls", float64(o.outcome.Load().failed()), plain)
}

func (o *rollout) othersThan(members ...*harness.Server) []*harness.Server {
	return slices.DeleteFunc(slices.Clone(o.cluster.Members), func(m *harness.Server) bool { return slices.Contains(members, m) })
}

// fillFor adds nodes with their pods. It ends early when the time is over, or when the machine or etcd has no room for more.
func (o *rollout) fillFor(length time.Duration) {
	members := o.cluster.Members
	// The rest of the disk is for the writes of the load, for snapshots and for the fourth member.
	freeMin, storedMax := o.freeDisk()/2, math.MaxInt
	if o.subject == etcd {
		// etcd maps its database into memory, and needs room below its quota for the history between two compactions.
		// The pods get two thirds of that, and their history the rest.
		storedMax = min(int(number(o.read("/proc/meminfo"), "MemTotal"))<<10/5, quotaBytes*2/3) * 2 / 3
	}

	stored, inTime := 0, lasting(length)
	took := timed(func() {
		for o.nodes == 0 || o.nodes < scaled(*rollingNodes) && inTime(0) && o.freeDisk() > freeMin && stored < storedMax && o.hasMemory() {
			o.addNodes(scaled(500))
			if status, err := members[0].Status(); err == nil {
				stored = int(status.DbSizeInUse)
			}
		}
	})

	o.add("time to add the pods", took.Seconds(), secs.unranked())
	o.add("pods", float64(podsPerNode*o.nodes), perSecond)
}

// addHistory adds versions of the size of a node's lease. Each later compaction removes as many of them as the load has written.
func (o *rollout) addHistory() {
	member, objects := o.cluster.Leader(), 0
	for _, kind := range o.objects {
		objects += len(kind)
	}
	o.awaitBacklog()
	first := o.revision.Load()

	// The load knows the revision of each of its own keys, so these have a prefix of their own.
	keys := max(o.nodes, putsPerTransaction)
	o.fill(member, versionsPerNode*o.nodes-objects, func(i int, put *pb.PutRequest) {
		o.encode(put, 0, i%keys, i)
		put.Key[1] = 'h'
	})
	o.awaitCompression(o.cluster.Members...)
	o.awaitBacklog()
	last := o.revision.Load()
	o.compactedTo = func(revision int64) int64 { return first + (revision-last)/putsPerTransaction }

	status, err := member.Status()
	o.must(err)
	o.add("versions", float64(versionsPerNode*o.nodes), perSecond)
	o.add("stored, as the quota counts", float64(status.DbSizeInUse)/1e6, megabytes.unranked())
}

// hasMemory keeps a third of the machine's memory for the load and for a member that receives a snapshot.
func (o *rollout) hasMemory() bool {
	memory := o.read("/proc/meminfo")
	return number(memory, "MemAvailable") > number(memory, "MemTotal")/3
}

// measure runs a change, which returns the member that has caught up, and the time since which the cluster had no spare voter.
func (o *rollout) measure(name string, change func() (*harness.Server, time.Time)) {
	met := new(outcome)
	o.outcome.Store(met)
	member, since := change()

	o.addSeconds(name+": time without a spare voter", time.Since(since))
	// The process has just started, so its counters hold nothing earlier.
	written := o.ioCounter(member, "wchar")
	// etcd's first metric includes snapshots, whereas Quorate counts them in the second.
	received := o.metric(member, "etcd_network_peer_received_bytes_total") + o.metric(member, "quorate_repair_snapshot_bytes_total")
	o.add(name+": the member's files", float64(diskUsed(member.DataDir))/1e6, megabytes.unranked())
	o.add(name+": the member received", received/1e6, megabytes.unranked())
	o.add(name+": the member wrote", float64(written)/1e6, megabytes.unranked())

	// The calls of the next seconds count too, because clients return to the member only then.
	o.sleep(seconds(5))
	o.addMillis(name+": write, p99", met.writes.quantile(0.99))
	o.add(name+": failed calls", float64(met.failed()), plain)
}

// restart counts from the exit, because a member still votes while it waits for its clients to leave.
func (o *rollout) restart(member *harness.Server) (*harness.Server, time.Time) {
	member.Signal(syscall.SIGTERM)
	o.retry("the exit of "+member.Name, func(context.Context) error {
		if !member.Ended() {
			return errors.New("it still runs")
		}
		return nil
	})

	exited := time.Now()
	o.sleep(downtime())
	o.cluster.Start(member)
	o.awaitCatchUp(member)
	return member, exited
}

// replace follows etcd's manual: it removes the member, adds a learner with an empty data directory, and promotes it.
func (o *rollout) replace(old *harness.Server) (*harness.Server, time.Time) {
	status, err := old.Status()
	o.must(err)
	staying := o.othersThan(old)
	admin := o.clients(1, staying...)[0]
	o.balance(staying)
	o.retry("the removal", func(ctx context.Context) error {
		_, err := admin.MemberRemove(ctx, status.Header.MemberId)
		return unless(rpctypes.ErrMemberNotFound, err)
	})
	removed := time.Now()
	old.Kill()

	member := harness.NewServer(o.run, o.binary, "m3")
	o.configure(member, o.flags...)
	o.retry("the addition", func(ctx context.Context) error {
		_, err := admin.MemberAddAsLearner(ctx, []string{member.PeerURL})
		return unless(rpctypes.ErrPeerURLExist, err)
	})
	o.cluster.Members = append(staying, member)
	var peers []string
	for _, m := range o.cluster.Members {
		peers = append(peers, m.Name+"="+m.PeerURL)
	}
	member.Start(strings.Join(peers, ","), "existing")

	o.awaitCatchUp(member)
	o.retry("the promotion", func(ctx context.Context) error {
		status, err := member.Status()
		if err == nil {
			_, err = admin.MemberPromote(ctx, status.Header.MemberId)
		}
		return unless(rpctypes.ErrMemberNotLearner, err)
	})
	o.balance(o.cluster.Members)
	return member, removed
}

// unless ignores the error which says that an earlier attempt has taken effect.
func unless(done, err error) error {
	if errors.Is(err, done) {
		return nil
	}
	return err
}

// awaitCatchUp returns when the member has applied all that was committed less than a second earlier.
func (o *rollout) awaitCatchUp(member *harness.Server) {
	var committed uint64
	var noted time.Time
	o.retry("the catch-up of "+member.Name, func(context.Context) error {
		if member.Ended() {
			o.Fatalf("%s has exited", member.Name)
		}
		if committed == 0 {
			noted = time.Now()
			for _, other := range o.othersThan(member) {
				status, _ := other.Status()
				committed = max(committed, status.GetRaftIndex())
			}
		}

		status, err := member.Status()
		if err != nil {
			// A new connection does not wait out gRPC's backoff.
			member.CloseConn()
			return err
		}
		if committed == 0 || status.RaftAppliedIndex < committed {
			return fmt.Errorf("it has applied %d of %d entries", status.RaftAppliedIndex, committed)
		}
		if late := time.Since(noted); late > time.Second {
			committed = 0
			return fmt.Errorf("it was %s behind", late)
		}
		return nil
	})
}

func (o *rollout) retry(what string, attempt func(context.Context) error) {
	for inTime := lasting(catchUpLimit); ; o.sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(o.ctx, callTimeout)
		err := attempt(ctx)
		cancel()
		if err == nil {
			return
		}
		if !inTime(0) {
			o.Fatalf("%s did not finish within %s: %v; %d calls have failed", what, catchUpLimit, err, o.outcome.Load().failed())
		}
	}
}
