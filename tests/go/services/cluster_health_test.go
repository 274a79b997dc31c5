package services

import (
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// addLearner starts a learner beside the scene's member, and returns it with its id.
func (s *scene) addLearner() (*Server, uint64) {
	learner := NewServer(s.t, Programs(s.t).Server, "learner")
	added, err := s.client.MemberAddAsLearner(s.t.Context(), []string{learner.PeerURL})
	Must(s.t, err)
	learner.Start(s.server.Name+"="+s.server.PeerURL+",learner="+learner.PeerURL, "existing")
	s.awaitOutput("the learner", learner.ClientURL, []string{"member", "list"})
	return learner, added.Member.ID
}

func TestHealthFollowsTheMembers(t *testing.T) {
	s := newScene(t)
	p := s.start("health", "--watch", "--cluster", "--interval=100ms")
	p.says("cluster is healthy", 1)

	learner, id := s.addLearner()
	p.says(learner.ClientURL, 1)
	before := strings.Count(p.said.Text(), "cluster is healthy")
	_, err := s.client.MemberRemove(t.Context(), id)
	Must(t, err)
	p.says("cluster is healthy", before+1)
}

func TestHealthCountsAVoterThatHasNeverStarted(t *testing.T) {
	s := newScene(t)
	c := StartCluster(t, Programs(t).Server, 3)
	s.server = c.Members[0]
	s.awaitOutput("a fourth voter", "added to cluster", []string{"member", "add", "late", "--peer-urls", NewServer(t, Programs(t).Server, "late").PeerURL})
	s.run(1, "If a migration has left etcd running there", "health", "--cluster")
}
