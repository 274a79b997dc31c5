package faults

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// nemesis is one kind of fault. Its function does it once and repairs what does not heal by itself; it is called again
// and again.
type nemesis struct {
	name string
	// members of the cluster; 0: three.
	members int
	flags   []string
	// disks: the members' disks can fail.
	disks bool
	// clocks: the members' wall clocks can be set.
	clocks bool
	// ours: it touches files whose format is ours.
	ours   bool
	strike func(*field)
}

var nemeses = []nemesis{
	{name: "KillOne", strike: func(f *field) { f.kill(f.any()) }},
	{name: "KillLeader", strike: func(f *field) { f.kill(f.Leader()) }},
	{name: "KillAll", strike: func(f *field) { f.kill(f.Members...) }},
	{name: "PauseLeader", strike: pauseLeader},
	{name: "CutLeader", strike: cutLeader},
	{name: "CutInHalves", members: 5, strike: cutInHalves},
	{name: "OneWay", strike: oneWay},
	{name: "CutClients", strike: cutClients},
	{name: "SlowNetwork", strike: slowNetwork},
	{name: "FullDisks", disks: true, strike: func(f *field) { f.failDisks(syscall.ENOSPC) }},
	{name: "FailingDisks", disks: true, strike: func(f *field) { f.failDisks(syscall.EIO) }},
	{name: "TornFrame", ours: true, strike: tornFrame},
	{name: "RottenLog", ours: true, strike: rottenLog},
	{name: "Replacement", strike: func(f *field) { f.replace(f.any()) }},
	{name: "RollingRestart", strike: rollingRestart},
	{name: "SlowFollower", flags: []string{"--snapshot-count=10", "--snapshot-catchup-entries=5"}, strike: slowFollower},
	{name: "MovedLeader", strike: moveLeader},
	{name: "Defragmentation", strike: defragment},
	{name: "HaltedThreads", ours: true, flags: []string{"--quorate-client-threads=3"}, strike: haltThreads},
	{name: "SteppedClocks", ours: true, clocks: true, strike: stepClocks},
}

// enough writes between two steps show that the cluster goes on.
const enough = 20

// any is a member that runs.
func (f *field) any() *Server { return f.Members[f.random.IntN(len(f.Members))] }

// others are all members but one.
func (f *field) others(than *Server) []*Server {
	return slices.DeleteFunc(slices.Clone(f.Members), func(s *Server) bool { return s == than })
}

// kill ends members as a power cut of the process would, and starts them again.
func (f *field) kill(victims ...*Server) {
	for _, s := range victims {
		s.Signal(syscall.SIGKILL)
	}
	for _, s := range victims {
		s.Kill()
		s.CloseConn()
	}
	if 2*len(victims) < len(f.Members) {
		f.traffic.goesOn("a kill", enough)
	}
	f.StartAll()
	f.AwaitReady()
}

// succeeded waits until others than the member have a leader among them, and work.
func (f *field) succeeded(member *Server) {
	ClusterOf(f.t, f.others(member)...).Leader()
	f.traffic.goesOn("a change of leader", enough)
}

func pauseLeader(f *field) {
	leader := f.Leader()
	leader.Pause()
	defer leader.Signal(syscall.SIGCONT)
	f.succeeded(leader)
}

// member tells whether a host's number is a member's; clients have higher ones.
func member(number int) bool { return number < firstClient }

func cutLeader(f *field) {
	leader := f.Leader()
	alone := f.number(leader)
	f.net.set(func(from, to int) link {
		return link{cut: member(from) && member(to) && (from == alone) != (to == alone)}
	})
	defer f.net.calm()
	f.succeeded(leader)
}

func cutInHalves(f *field) {
	leader := f.Leader()
	minority := []int{f.number(leader), f.number(f.others(leader)[f.random.IntN(4)])}
	f.net.set(func(from, to int) link {
		return link{cut: member(from) && member(to) && slices.Contains(minority, from) != slices.Contains(minority, to)}
	})
	defer f.net.calm()
	majority := slices.DeleteFunc(slices.Clone(f.Members), func(s *Server) bool { return slices.Contains(minority, f.number(s)) })
	ClusterOf(f.t, majority...).Leader()
	f.traffic.goesOn("a partition", enough)
}

// oneWay makes a member deaf to the others, or mute.
func oneWay(f *field) {
	victim, deaf := f.any(), f.random.IntN(2) == 0
	number := f.number(victim)
	f.net.set(func(from, to int) link {
		return link{cut: member(from) && member(to) && (deaf && to == number || !deaf && from == number)}
	})
	defer f.net.calm()
	f.succeeded(victim)
}

// cutClients keeps one of the clients' hosts from the leader, or from everybody.
func cutClients(f *field) {
	leader, all := f.number(f.Leader()), f.random.IntN(2) == 0
	f.net.set(func(from, to int) link {
		return link{cut: max(from, to) == firstClient && (all || min(from, to) == leader)}
	})
	defer f.net.calm()
	f.traffic.goesOn("a cut between clients and members", 5*enough)
}

func slowNetwork(f *field) {
	delay := 5*time.Millisecond + upTo(f.random, 20*time.Millisecond)
	f.net.set(func(from, to int) link {
		if max(from, to) == observer {
			return link{}
		}
		return link{delay: delay, loss: 0.02}
	})
	defer f.net.calm()
	f.traffic.goesOn("the network became slow", 5*enough)
}

// failDisks lets one member's disk fail, then all. A member whose disk fails must end, since nothing is certain then.
func (f *field) failDisks(errno syscall.Errno) {
	for _, victims := range [][]*Server{{f.any()}, f.Members} {
		for _, s := range victims {
			f.disks[s].fail(errno)
		}
		if len(victims) > 1 {
			// Two that end take the leader from the third, which has nothing to write then.
			f.awaitExits(len(f.Members)/2 + 1)
			for _, s := range victims {
				s.Signal(syscall.SIGKILL)
			}
		}
		for _, s := range victims {
			s.AwaitExit(ReadyLimit)
			s.CloseConn()
		}
		if len(victims) == 1 {
			f.traffic.goesOn("the failure of a disk", enough)
		}
		for _, s := range victims {
			f.disks[s].fail(0)
		}
		f.StartAll()
		f.AwaitReady()
		f.traffic.goesOn("the repair of disks", enough)
	}
}

// awaitExits waits until so many members have ended by themselves.
func (f *field) awaitExits(wanted int) {
	f.t.Helper()
	Eventually(f.t, ReadyLimit, "the end of members", func() error {
		ended := 0
		for _, s := range f.Members {
			if s.Ended() {
				ended++
			}
		}
		if ended < wanted {
			return Wanted("%d of %d members ended", ended, wanted)
		}
		return nil
	})
}

// frames walks over a write-ahead log's newest segment (docs/formats-wal.md) and gives its mark, and where each frame begins; the
// last number is where the next one would.
func frames(f *field, s *Server) (path, mark string, starts []int64) {
	f.t.Helper()
	paths, err := filepath.Glob(filepath.Join(s.DataDir, "member", "wal", "*.wal"))
	if err != nil || len(paths) == 0 {
		f.t.Fatalf("no write-ahead log in %s: %v", s.DataDir, err)
	}
	path = slices.Max(paths)
	content, err := os.ReadFile(path)
	if err != nil {
		f.t.Fatal(err)
	}
	const header = 32
	mark, starts = string(content[64:72]), []int64{4096}
	for at := starts[0]; at+header <= int64(len(content)) && string(content[at:at+8]) == mark; starts = append(starts, at) {
		at += (header + int64(binary.LittleEndian.Uint32(content[at+20:])) + 7) / 8 * 8
	}
	return path, mark, starts
}

func overwrite(f *field, path string, at int64, bytes []byte) {
	f.t.Helper()
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		f.t.Fatal(err)
	}
	defer file.Close()
	if _, err := file.WriteAt(bytes, at); err != nil {
		f.t.Fatal(err)
	}
}

// tornFrame leaves the beginning of a write behind that nobody was told of, as a power cut does.
func tornFrame(f *field) {
	s := f.any()
	s.Kill()
	s.CloseConn()
	path, mark, starts := frames(f, s)
	torn := make([]byte, 512)
	rand.NewChaCha8([32]byte{byte(f.random.Uint32())}).Read(torn)
	copy(torn, mark)
	overwrite(f, path, starts[len(starts)-1], torn)
	f.StartAll()
	f.AwaitReady()
	f.traffic.goesOn("a torn write", enough)
}

// rottenLog damages what was synced. The member must say so instead of starting without it, and is replaced.
func rottenLog(f *field) {
	s := f.any()
	f.traffic.goesOn("the start", enough)
	s.Kill()
	s.CloseConn()
	path, _, starts := frames(f, s)
	overwrite(f, path, starts[f.random.IntN(len(starts)-2)]+33, []byte{0xff, 0xff})
	f.Start(s)
	if code := s.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(s.LogText(), "is damaged") {
		f.t.Errorf("%s ended with %d on a damaged log", s.Name, code)
	}
	f.replace(s)
}

// replace removes a member and lets an empty one join, on a host of its own.
func (f *field) replace(out *Server) {
	f.t.Helper()
	stay := f.others(out)
	f.traffic.abandon(out)
	out.Kill()
	out.CloseConn()
	client := connect(f.t, f.observer, stay...)
	defer client.Close()
	change := func(what string, change func(context.Context) error) {
		f.t.Helper()
		Eventually(f.t, ReadyLimit, what, func() error {
			ctx, cancel := context.WithTimeout(f.t.Context(), 5*callLimit)
			defer cancel()
			return change(ctx)
		})
	}
	gone := "http://" + f.hosts[out].address() + ":2380"
	change("a removal", func(ctx context.Context) error {
		list, err := client.MemberList(ctx)
		if err != nil {
			return err
		}
		for _, m := range list.Members {
			if m.PeerURLs[0] == gone {
				_, err = client.MemberRemove(ctx, m.ID)
			}
		}
		return err
	})
	s := f.prepare(f.free)
	change("an addition", func(ctx context.Context) error {
		_, err := client.MemberAdd(ctx, []string{s.PeerURL})
		if err != nil && strings.Contains(err.Error(), "Peer URLs already exists") {
			return nil // an earlier try succeeded without an answer
		}
		return err
	})
	f.Members = append(stay, s)
	var initial []string
	for _, m := range f.Members {
		initial = append(initial, m.Name+"="+m.PeerURL)
	}
	s.Start(strings.Join(initial, ","), "existing")
	s.AwaitReady()
	f.traffic.goesOn("a replacement", enough)
}

func rollingRestart(f *field) {
	for _, s := range f.Members {
		f.restart(s)
	}
}

func (f *field) restart(s *Server) {
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)
	s.CloseConn()
	f.Start(s)
	s.AwaitReady()
}

// slowFollower misses more than the others keep (16 MiB of entries; real etcd counts them, as the flags say), and what it
// misses is compacted.
func slowFollower(f *field) {
	behind := f.Followers()[0]
	behind.Kill()
	behind.CloseConn()
	client := connect(f.t, f.observer, f.others(behind)...)
	defer client.Close()
	var revision int64
	for written := 0; written < 24; written++ {
		Eventually(f.t, ReadyLimit, "a large write", func() error {
			ctx, cancel := context.WithTimeout(f.t.Context(), 5*callLimit)
			defer cancel()
			reply, err := client.Put(ctx, "much", strings.Repeat("v", 1<<20))
			if err == nil {
				revision = reply.Header.Revision
			}
			return err
		})
	}
	Eventually(f.t, ReadyLimit, "a compaction", func() error {
		ctx, cancel := context.WithTimeout(f.t.Context(), 5*callLimit)
		defer cancel()
		_, err := client.Compact(ctx, revision-10, clientv3.WithCompactPhysical())
		if err == rpctypes.ErrCompacted {
			return nil // an earlier try was not heard of
		}
		return err
	})
	f.Start(behind)
	behind.AwaitReady()
	if !behind.Logs("received and saved database snapshot") {
		f.t.Errorf("%s caught up without a snapshot", behind.Name)
	}
}

func moveLeader(f *field) {
	leader := f.Leader()
	next := f.others(leader)[f.random.IntN(len(f.Members)-1)]
	status, err := next.Status()
	if err != nil {
		return // it is asked again
	}
	client := connect(f.t, f.observer, leader)
	defer client.Close()
	ctx, cancel := context.WithTimeout(f.t.Context(), 5*callLimit)
	defer cancel()
	client.MoveLeader(ctx, status.Header.MemberId)
	f.traffic.goesOn("a move of the leader", enough)
}

// defragment lets every member rewrite its files, and kills one of them while it does so again.
func defragment(f *field) {
	for _, s := range f.Members {
		client := connect(f.t, f.observer, s)
		Eventually(f.t, ReadyLimit, "the defragmentation of "+s.Name, func() error {
			ctx, cancel := context.WithTimeout(f.t.Context(), 5*callLimit)
			defer cancel()
			_, err := pb.NewMaintenanceClient(client.ActiveConnection()).Defragment(ctx, &pb.DefragmentRequest{})
			return err
		})
		client.Close()
		f.traffic.goesOn("a defragmentation", enough)
	}

	victim := f.any()
	maintenance := pb.NewMaintenanceClient(victim.Conn())
	var repeating sync.WaitGroup
	repeating.Go(func() {
		for err := error(nil); err == nil; {
			_, err = maintenance.Defragment(f.t.Context(), &pb.DefragmentRequest{})
		}
	})
	f.traffic.goesOn("the start of defragmentations", enough)
	f.kill(victim)
	repeating.Wait()
}
