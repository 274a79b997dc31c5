package faults

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

// writesAgain waits until a put through one of these members succeeds.
func (f *field) writesAgain(after string, members ...*Server) {
	f.t.Helper()
	client := connect(f.t, f.observer, members...)
	Eventually(f.t, ReadyLimit, "a write after "+after, func() error {
		_, err := client.Put(limited(f.t), "probe", after)
		return err
	})
}

// awaitGone waits until a key does not exist.
func awaitGone(t *testing.T, client *clientv3.Client, key string) {
	t.Helper()
	Eventually(t, ReadyLimit, "the end of "+key, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), callLimit)
		defer cancel()
		reply, err := client.Get(ctx, key)
		if err == nil && reply.Count > 0 {
			err = Wanted("it is still there")
		}
		return err
	})
}

// An election takes two syncs and two round trips. A member that campaigns again before they are over never wins.
func TestALeaderIsElectedOnSlowDisksAndLines(t *testing.T) {
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{disks: true})
	leader := f.Leader()
	for _, d := range f.disks {
		d.syncTime.Store(int64(400 * time.Millisecond))
	}
	f.net.set(func(int, int) link { return link{delay: 60 * time.Millisecond} })

	leader.Kill()
	f.writesAgain("the leader's death", f.others(leader)...)
}

// A round trip is longer than the interval at which the leader repeats its questions.
func TestLeasesEndAfterAPauseOnASlowLine(t *testing.T) {
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{})
	f.net.set(func(from, to int) link {
		if member(from) && member(to) {
			return link{delay: 150 * time.Millisecond}
		}
		return link{}
	})
	client := connect(t, f.observer, f.Members...)

	for _, s := range f.Members {
		s.Pause()
	}
	// The pause itself is the fault, and must be longer than an election timeout.
	<-time.After(1500 * time.Millisecond)
	for _, s := range f.Members {
		s.Signal(syscall.SIGCONT)
	}

	f.writesAgain("the pause", f.Members...)
	PutExpiring(t, client, lifeSeconds, "", "lock")
	awaitGone(t, client, "lock")
}

// The two hung members answer heartbeats and have the whole log, so only their stores tell them from the others.
func TestAHealthyMemberLeadsWhenTwoStoresHang(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("the threads are ours")
	}
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{members: 5})
	ids := map[*Server]uint64{}
	for _, s := range f.Members {
		status, err := s.Status()
		Must(t, err)
		ids[s] = status.Header.MemberId
	}
	byID := slices.SortedFunc(slices.Values(f.Members), func(a, b *Server) int {
		return slices.Compare([]uint64{ids[a]}, []uint64{ids[b]})
	})
	_, err := connect(t, f.observer, f.Leader()).MoveLeader(limited(t), ids[byID[0]])
	Must(t, err)

	defer f.halt(byID[0], "apply")()
	defer f.halt(byID[1], "apply")()
	client := connect(t, f.observer, byID[2:]...)
	PutExpiring(t, client, lifeSeconds, "", "lock")
	awaitGone(t, client, "lock")

	if err := byID[0].Healthy(); err == nil {
		t.Error("a member that applies nothing says that it is healthy")
	}
}

func TestCallsThatRequireALeaderLeaveAFollowerWhoseDiskHangs(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd keeps such a watch")
	}
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{disks: true})
	follower := f.others(f.Leader())[0]
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(t.Context()), ReadyLimit)
	defer cancel()
	stream, err := pb.NewWatchClient(follower.Conn()).Watch(ctx)
	Must(t, err)
	Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("quiet")}}}))
	_, err = stream.Recv()
	Must(t, err)

	defer f.disks[follower].hang()()
	client := connect(t, f.observer, f.others(follower)...)
	Eventually(t, ReadyLimit, "a write", func() error { _, err := client.Put(limited(t), "k", "v"); return err })
	_, watchErr := stream.Recv()
	_, putErr := pb.NewKVClient(follower.Conn()).Put(ctx, &pb.PutRequest{Key: []byte("k")})
	for _, err := range []error{watchErr, putErr} {
		if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "this member is left behind") {
			t.Errorf("a call ends with %v", err)
		}
	}
}

func TestSlowNamesTheFollowerWhoseDiskWasSlow(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd has no such command")
	}
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{disks: true})
	leader := f.Leader()
	follower := f.others(leader)[0]
	client := connect(t, f.observer, follower)
	report := func(pattern string) error {
		text, err := f.control(leader, "slow", "--rows=0")
		if err == nil && !regexp.MustCompile("(?m)"+pattern).MatchString(text) {
			err = Wanted("%q in\n%s", pattern, text)
		}
		return err
	}

	f.disks[follower].syncTime.Store(int64(400 * time.Millisecond))
	Eventually(t, ReadyLimit, "the cause", func() error {
		if _, err := client.Put(limited(t), "k", "v"); err != nil {
			return err
		}
		return report(follower.Name + ` .* Put .* it waited \S+ for this member's disk$`)
	})
	Eventually(t, ReadyLimit, "the cause in the log", func() error {
		if _, err := client.Put(limited(t), "k", "v"); err != nil {
			return err
		}
		if !regexp.MustCompile(`"time in log":"([3-9]\d\d[.\d]*ms|[.\d]+s)"`).MatchString(follower.LogText()) {
			return Wanted("a request with a long time in the log")
		}
		return nil
	})

	f.disks[follower].syncTime.Store(0)
	f.writesAgain("the slow disk", follower)
	Must(t, report(`^`+follower.Name+` +\S+Z +\S+Z +\d+ +\S+ +([4-9]\d\dms|[\d.]+s)$`))
}

func TestASyncOfMoreThanASecondIsLogged(t *testing.T) {
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{disks: true})
	follower := f.others(f.Leader())[0]

	f.disks[follower].syncTime.Store(int64(1100 * time.Millisecond))
	f.writesAgain("the slow disk", f.others(follower)...)
	if !follower.Logs("slow fdatasync") {
		t.Error("the member does not report its slow disk")
	}
}

// Writes wait for the disks, and the members say so. Renewals through every member go on, in the release check for several TTLs.
func TestSessionsLiveWhileAllDisksHang(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd's heartbeats wait for its disk once it has something to write")
	}
	f := newField(t, Programs(t).Server, 1, nemesis{disks: true, flags: []string{"--election-timeout=2000"}})
	client := connect(t, f.observer, f.Members...)
	granted, err := client.Grant(limited(t), ByTier(SessionSeconds, 4))
	Must(t, err)
	_, err = client.Put(limited(t), "session", "", clientv3.WithLease(granted.ID))
	Must(t, err)
	var renewers []*clientv3.Client
	for _, s := range f.Members {
		renewers = append(renewers, connect(t, f.observer, s))
	}
	writing, stop := context.WithCancel(t.Context())
	defer stop()
	listen(writing, client).over(t)

	var releases []func()
	for _, d := range f.disks {
		releases = append(releases, d.hang())
		defer releases[len(releases)-1]()
	}
	health := make(chan error, 1)
	// The last probe that succeeded counts for a second.
	time.AfterFunc(2*time.Second, func() { health <- f.Members[0].Healthy() })
	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()
	var renewed time.Time
	for round := range 18 {
		<-tick.C
		renewed = time.Now()
		if _, err := renewers[round%3].KeepAliveOnce(limited(t), granted.ID); err != nil {
			t.Fatalf("renewal %d: %v", round, err)
		}
	}
	if <-health == nil {
		t.Error("a member says that it is healthy while no write can succeed")
	}
	if reply, err := f.Members[0].Status(); err != nil || !slices.Contains(reply.Errors, "quorate: this member's disk or store hangs") {
		t.Errorf("the status, which top and the dashboard show, is %v, %v", reply, err)
	}

	for _, release := range releases {
		release()
	}
	reply, err := client.Get(limited(t), "session")
	Must(t, err)
	if reply.Count != 1 {
		t.Error("the session has ended")
	}
	left, err := client.TimeToLive(limited(t), granted.ID)
	Must(t, err)
	// The answer is rounded down to seconds.
	if passed := time.Since(renewed); float64(granted.TTL-left.TTL-1) > passed.Seconds() {
		t.Errorf("%s after its last renewal, the lease has %d of %d s left", passed, left.TTL, granted.TTL)
	}
}
