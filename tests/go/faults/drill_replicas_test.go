package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// drawReplicas prepares one or two replicas, and gives each member a priority of its own. A replica may get the highest.
func (s *site) drawReplicas() {
	for number := range 1 + s.random.IntN(2) {
		replica := NewServer(s.t, Programs(s.t).Server, fmt.Sprint("m", len(s.voters)+number), "--quorate-replica")
		s.equip(replica)
		s.replicas = append(s.replicas, replica)
	}

	all := slices.Concat(s.voters, s.replicas)
	s.endpoints, s.priorities = endpointsOf(all), map[*Server]int{}
	ranks := s.random.Perm(len(all))
	for number, member := range all {
		s.priorities[member] = ranks[number] - 1
		s.t.Logf("%s: priority %d, replica: %t", member.Name, s.priorities[member], slices.Contains(s.replicas, member))
	}
}

func (s *site) priorityFlag(member *Server) string {
	return fmt.Sprint("--quorate-leader-priority=", s.priorities[member])
}

func (s *site) anyOf(members []*Server) *Server { return members[s.random.IntN(len(members))] }

// addReplicas starts the replicas, which the last release lacks. All clients know their addresses; a second cache uses no others.
func (a *applications) addReplicas() {
	for _, replica := range a.replicas {
		replica.AddFlags(a.priorityFlag(replica))
	}
	a.Members = slices.Concat(a.voters, a.replicas)
	a.StartAll()
	a.repeat(200*time.Millisecond, a.judgeVotes)
	a.awaitRoles()

	a.repeat(200*time.Millisecond, a.cache(endpointsOf(a.replicas)))
}

// awaitPreferredLeader is asked only once, because each further hand-over to a member takes twice as long.
func (a *applications) awaitPreferredLeader() {
	preferred := slices.MaxFunc(a.voters, func(one, other *Server) int { return a.priorities[one] - a.priorities[other] })
	a.await("the lead of "+preferred.Name, func() error {
		if leader := a.Leader(); leader != preferred {
			return Wanted("%s leads", leader.Name)
		}
		return nil
	})
}

func (a *applications) listMembers() ([]*pb.Member, error) {
	ctx, cancel := a.attempt()
	defer cancel()
	reply, err := a.client.MemberList(ctx)
	if err != nil {
		return nil, err
	}
	return reply.Members, nil
}

// votingReplicas returns the id of each replica that has a vote. A member that joins has no name at first, so its URL counts.
func (a *applications) votingReplicas() (map[*Server]uint64, error) {
	listed, err := a.listMembers()
	voting := map[*Server]uint64{}
	for _, entry := range listed {
		for _, replica := range a.replicas {
			if !entry.IsLearner && slices.Contains(entry.PeerURLs, replica.PeerURL) {
				voting[replica] = entry.ID
			}
		}
	}
	return voting, err
}

// judgeVotes runs all the time. During a recovery, takeVotesBack judges in its place.
func (a *applications) judgeVotes() {
	wasRecovering := a.isRecovering.Load()
	voting, _ := a.votingReplicas()
	if !wasRecovering && !a.isRecovering.Load() {
		for replica := range voting {
			a.t.Errorf("the replica %s has a vote", replica.Name)
		}
	}
}

// awaitRoles waits until all members serve, the voters vote, and the replicas do not.
func (a *applications) awaitRoles() {
	a.t.Helper()
	for _, member := range a.Members {
		a.await(member.Name+" healthy", member.Healthy)
	}
	a.await("the roles", func() error {
		listed, err := a.listMembers()
		if err != nil {
			return err
		}
		isAmiss := func(member *Server) bool {
			return !slices.ContainsFunc(listed, func(entry *pb.Member) bool {
				return entry.Name == member.Name && len(entry.ClientURLs) > 0 && entry.IsLearner == slices.Contains(a.replicas, member)
			})
		}
		if len(listed) != len(a.Members) || slices.ContainsFunc(a.Members, isAmiss) {
			return Wanted("the members are %v", listed)
		}
		return nil
	})
}

// loseFirstSite kills all voters, and follows docs/sites.md to the replicas and back.
func (a *applications) loseFirstSite() {
	for _, voter := range a.voters {
		voter.Kill()
	}

	said := a.recoverAt(a.replicas[0], "--lost=m0,m1,m2")
	a.forgiveAnnounced(said)
	a.goOn("at the second site")

	// An old member is not fenced in the moment after its start, so the clients must stay away from it.
	isOld := func(number int) bool { return number <= len(a.voters) }
	a.net.set(func(from, to int) link {
		return link{cut: from == firstClient && isOld(to) || isOld(from) && to == firstClient}
	})
	defer a.net.calm()
	a.StartAll()
	for _, voter := range a.voters {
		a.await("the fence of "+voter.Name, func() error {
			_, err := os.Stat(filepath.Join(voter.DataDir, "member", "replaced"))
			return err
		})
	}
	a.net.calm()
	a.recoverAt(a.replicas[0])
	a.takeVotesBack(said)
}

var announcedVotes = regexp.MustCompile(`(?m)^Votes: (m\d(, m\d)*)`)

// takeVotesBack makes replicas again of those that have got a vote. The recovery must have named each of them.
func (a *applications) takeVotesBack(said string) {
	var voting map[*Server]uint64
	a.await("the members", func() (err error) { voting, err = a.votingReplicas(); return err })
	for _, replica := range a.replicas {
		id, hasVote := voting[replica]
		if !hasVote {
			continue
		}
		if !strings.Contains(announcedVotes.FindString(said), replica.Name) {
			a.t.Fatalf("%s has a vote that the recovery has not announced: %s", replica.Name, said)
		}

		// The cluster refuses a removal until the other voters have been connected for some seconds.
		a.await("the removal of "+replica.Name, func() error {
			said, err := a.operate(a.ctl(endpointsOf(a.voters), "root", "member", "remove", fmt.Sprintf("%x", id))...)
			if strings.Contains(said, "member not found") {
				return nil
			}
			return err
		})
		a.await("the permission for "+replica.Name, func() error {
			_, err := a.operate(a.ctl(endpointsOf(a.voters), "root", "member", "allow", replica.Name)...)
			return err
		})
		a.loseVolume(replica)
		a.Start(replica)
	}
}
