package cluster

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// The member that stays may drop the other before that has heard of the commit. It is a race, so several clusters try it.
func TestOneOfTwoMembersRemovesItself(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd may stop before it answers")
	}
	t.Parallel()
	for round := range 10 {
		c := StartCluster(t, Programs(t).Server, 2, "--strict-reconfig-check=false")
		leaves := c.Members[round%2]
		status, err := leaves.Status()
		Must(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		reply, err := pb.NewClusterClient(leaves.Conn()).MemberRemove(ctx, &pb.MemberRemoveRequest{ID: status.Header.MemberId})
		cancel()
		if err != nil || len(reply.Members) != 1 || reply.Members[0].ID == status.Header.MemberId {
			t.Fatalf("round %d: %v, %v", round, reply, err)
		}
		for _, s := range c.Members {
			s.Kill()
		}
	}
}
