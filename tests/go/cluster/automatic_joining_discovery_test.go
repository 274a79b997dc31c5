package cluster

import (
	"fmt"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// With each way of finding members, `auto` founds a cluster and brings back a member that has lost its folder.
func TestAutoWithEachWayOfFindingMembers(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	for way, prepare := range map[string]func(*testing.T, []*Server) []string{
		"v3": func(t *testing.T, _ []*Server) []string {
			store := Single(t, Programs(t).Server)
			return registry(t, Client(t, store), []string{store.Endpoint()}, "prod", "3")
		},
		"v2": func(t *testing.T, _ []*Server) []string {
			return []string{"--discovery", place(t, Single(t, Programs(t).Server), "prod", "3")}
		},
		"DNS": func(t *testing.T, members []*Server) []string {
			var zone []string
			for _, s := range members[:3] {
				address := strings.TrimPrefix(s.PeerURL, "http://")
				zone = append(zone, at(s.Name, address), service("_etcd-server._tcp", 0, 0, s.Name, address))
			}
			wrapper := newNames(t, zone...).wrapper
			for _, s := range members {
				s.Wrapper = wrapper
			}
			return []string{"--discovery-srv", strings.TrimSuffix(domain, ".")}
		},
	} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			var members []*Server
			for number := range 4 {
				members = append(members, finder(t, Programs(t).Server, fmt.Sprint("m", number), "--initial-cluster-token=secret"))
			}
			flags := prepare(t, members)
			for _, s := range members {
				s.AddFlags(flags...)
			}

			a := &automatic{ClusterOf(t, members[:3]...), t, ""}
			a.found()
			_, err := Client(t, members[0]).Put(within(t), "key", "kept")
			Must(t, err)

			a.wipe(members[2])
			a.start(members[2])
			members[2].AwaitReady()
			a.awaitVoters(members[0], "m0", "m1", "m2")
			if got, err := Client(t, members[2]).Get(within(t), "key"); err != nil || got.Count != 1 {
				t.Errorf("the member that came back has %v, %v", got, err)
			}

			// In DNS a further member needs a record. A service is full, and still tells it the first members.
			if way != "DNS" {
				a.start(members[3])
				a.awaitVoters(members[0], "m0", "m1", "m2", "m3")
			}
		})
	}
}

func TestAFirstMemberInDNSJoinsAfterTheBootstrap(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	var members []*Server
	var zone []string
	for _, name := range []string{"m0", "m1", "m2"} {
		s := finder(t, Programs(t).Server, name, "--initial-cluster-token=secret", "--discovery-srv", strings.TrimSuffix(domain, "."))
		address := strings.TrimPrefix(s.PeerURL, "http://")
		members, zone = append(members, s), append(zone, at(name, address), service("_etcd-server._tcp", 0, 0, name, address))
	}
	// The late member's record is between the others, which therefore count differently up to it.
	members[1], members[2] = members[2], members[1]
	wrapper := newNames(t, zone...).wrapper
	for _, s := range members {
		s.Wrapper = wrapper
	}

	// With "auto", a member misses the bootstrap only if it stalls at the wrong moment. With "new", two members need no third.
	for _, state := range []string{"new", "auto"} {
		for _, s := range members[:2] {
			s.Start("", state)
		}
		ClusterOf(t, members[:2]...).AwaitReady()
		if state == "new" {
			members[0].Kill()
			members[1].Kill()
		}
	}

	// The member list is part of the digest, so a difference would count as corruption after the next membership change.
	list := func(s *Server) string {
		reply, err := Client(t, s).MemberList(within(t))
		Must(t, err)
		return fmt.Sprint(reply.Members)
	}
	if one, other := list(members[0]), list(members[1]); one != other {
		t.Errorf("the member lists differ:\n%s\n%s", one, other)
	}

	a := &automatic{ClusterOf(t, members...), t, ""}
	a.start(members[2])
	members[2].AwaitReady()
	a.awaitVoters(members[0], "m0", "m1", "m2")
}
