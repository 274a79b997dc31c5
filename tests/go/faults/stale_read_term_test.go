package faults

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// Patroni reads with serializable=true, and knows old data by the term in the header. A member whose disk hangs hears of a new term,
// but applies nothing of it.
func TestOldDataHasAnOldTerm(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd answers nothing while its disk hangs")
	}
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{disks: true})
	leader, behind, next := f.Leader(), f.Followers()[0], f.Followers()[1]
	read := func() *pb.RangeResponse {
		reply, err := pb.NewKVClient(behind.Conn()).Range(limited(t), &pb.RangeRequest{Key: []byte("primary"), Serializable: true})
		Must(t, err)
		return reply
	}

	release := f.disks[behind].hang()
	defer release()
	Eventually(t, ReadyLimit, "a new term", func() error {
		status, err := next.Status()
		if err == nil {
			_, err = pb.NewMaintenanceClient(leader.Conn()).MoveLeader(limited(t), &pb.MoveLeaderRequest{TargetID: status.Header.MemberId})
		}
		return err
	})
	var written *pb.PutResponse
	Eventually(t, ReadyLimit, "a write", func() (err error) {
		written, err = pb.NewKVClient(next.Conn()).Put(limited(t), &pb.PutRequest{Key: []byte("primary"), Value: []byte("new")})
		return err
	})
	Eventually(t, ReadyLimit, "that the member knows the term", func() error {
		if status, err := behind.Status(); err != nil || status.RaftTerm < written.Header.RaftTerm {
			return Wanted("%v, %v", status, err)
		}
		return nil
	})
	if old := read(); old.Count != 0 || old.Header.RaftTerm >= written.Header.RaftTerm {
		t.Errorf("behind a write of term %d: %v", written.Header.RaftTerm, old)
	}

	release()
	Eventually(t, ReadyLimit, "the new data with its term", func() error {
		if reply := read(); reply.Count != 1 || reply.Header.RaftTerm < written.Header.RaftTerm {
			return Wanted("%v", reply)
		}
		return nil
	})
}
