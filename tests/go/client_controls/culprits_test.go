package clientcontrols

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	. "quorate/tests/harness"
)

// The two keys lie between more keys than a member keeps during its walk.
func TestDuNamesTheLargestAndTheMostRewrittenKey(t *testing.T) {
	d := single(t)
	client := connect(t, d.server, "", "127.0.0.2")
	for batch := range 25 {
		puts := []clientv3.Op{clientv3.OpPut("app/7/hot", strings.Repeat("h", 1_000))}
		for number := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("app/", batch, "/", number), "v"))
		}
		_, err := client.Txn(t.Context()).Then(puts...).Commit()
		Must(t, err)
	}
	put(t, client, "app/8/large", strings.Repeat("x", 9_000))
	put(t, client, "other", strings.Repeat("x", 90_000))

	d.run("du app/ --keys --sort=versions --rows=1", `KEY\n +1 .* 24 .* app/7/hot\n2,502 .*total`, `2,501 keys more`)
	d.run("du app/ --keys --sort=bytes", `KEY\n.* app/8/large\n.* app/7/hot\n`)
	d.run("du app/ --keys", `KEY\n.* app/7/hot\n.* app/8/large\n`)
	d.run("du app/ --sort=bytes", `PREFIX\n.* app/8/\n`)
	d.run("du other --keys -w json", `"entries":\[\{[^}]*"prefix":"other"`)
	d.run("du none --keys", `KEY\n +0 .*total`)
}

func TestAConnectionShowsItsWatchersWithTheirLagAndItsLeases(t *testing.T) {
	d := single(t)
	// A fixed window keeps gRPC from reading ahead of the test.
	connection, err := grpc.NewClient(d.server.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(1<<16))
	Must(t, err)
	defer connection.Close()
	lease, err := pb.NewLeaseClient(connection).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 600})
	Must(t, err)
	stream, err := pb.NewWatchClient(connection).Watch(t.Context())
	Must(t, err)
	for _, create := range []*pb.WatchCreateRequest{{Key: []byte("quiet\x1b")}, {Key: []byte("busy/"), RangeEnd: []byte("busy0")}} {
		Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
		_, err = stream.Recv()
		Must(t, err)
	}

	// The first value fills the buffers on the way to the client, and the others wait in the stream's queue.
	writer, newest := connect(t, d.server, "", "127.0.0.2"), int64(0)
	put(t, writer, "busy/k", strings.Repeat("x", 1_400_000))
	for range 200 {
		newest = put(t, writer, "busy/k", strings.Repeat("x", 10_000))
	}

	pointer := regexp.MustCompile("A watcher is 20[01] revisions behind. `(clients \\w+)`")
	show := pointer.FindStringSubmatch(d.run("clients --rows=1", pointer.String()))[1]
	d.run(show, `KEYS\n +1 +20[01] +its client +prefix busy/\n +0 +0 +- +quiet\\x1b\n`, fmt.Sprintf(`^%016x +alive +600s +0 `, lease.ID))
	d.run(show+" --rows=1 -w json", `"lag":20[01]`, `"watchers_omitted":1`, `"kind":"grant"`)

	for reached := int64(0); reached < newest; {
		response, err := stream.Recv()
		Must(t, err)
		reached = response.Events[len(response.Events)-1].Kv.ModRevision
	}
	d.await(show, `^ +1 +0 +- +prefix busy/`)
	connection.Close()
	d.await(show, `^CLOSED`, "no watchers", fmt.Sprintf(`^%016x +alive`, lease.ID))
	d.ends(1, "clients 123", "no member reports the connection 123")
}

func TestAnExpiredLeaseNamesItsLastRenewalAtAnyMember(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3, "--bcrypt-cost=4")
	leader, followers := c.Leader(), c.Followers()
	d := &desk{t: t, server: followers[0]}
	d.addUsers("batch", "web")
	batch, web := connect(t, leader, "batch", "127.0.0.2"), connect(t, followers[1], "web", "127.0.0.3")

	revoked, err := batch.Grant(t.Context(), 600)
	Must(t, err)
	put(t, batch, "app/k", "v", clientv3.WithLease(revoked.ID))
	line := fmt.Sprintf("lease timetolive %x --explain", revoked.ID)
	d.run(line, `is alive, with a TTL of 600s and 1 key\.`, `never renewed.* by batch from 127.0.0.2:`)
	d.as("web").ends(1, line, "permission denied")
	_, err = web.Revoke(t.Context(), revoked.ID)
	Must(t, err)
	d.run(line, `was revoked at \S+ by web from 127.0.0.3:\d+, with a TTL of 600s and 1 key\.`)

	OnShortLease(t, 2, func(lease *ShortLease) error {
		granted, err := batch.Grant(t.Context(), lease.Seconds)
		if err != nil {
			return err
		}
		line = fmt.Sprintf("lease timetolive %x --explain", granted.ID)
		// Members compare their calls by the millisecond, and this command takes longer.
		d.run("revision")
		return lease.Renew(t.Context(), web, granted.ID)
	})
	root := connect(t, followers[0], "root", "127.0.0.1")
	status, err := root.Status(t.Context(), followers[0].ClientURL)
	Must(t, err)
	d.run(fmt.Sprintf("move-leader %x --endpoints=%s,%s", status.Header.MemberId, leader.ClientURL, followers[1].ClientURL))
	d.await(line, `expired at 2\S+, with a TTL of \d+s and 0 keys`,
		`renewal was at \S+ by web from 127.0.0.3:\d+ with grpc-go.* to member `+followers[1].Name)
	d.run(line+" -w json", `"state":"expired"`, `"kind":"renewal"`, `"user":"web"`)

	// Only that follower knew the renewal, so the grant must not pass for the last call.
	followers[1].Kill()
	d.ends(1, line, "No renewal is known", followers[1].Name+" .* left out")
	c.Start(followers[1])
	d.await(line, "expired at", "No renewal is known", followers[1].Name+" knows all its renewals only since")
	d.run("lease timetolive 123 --explain", "no member recalls its end", "last renewal is unknown")
}

func TestAWaitNearTheQuotaIsNamed(t *testing.T) {
	d := single(t, "--quota-backend-bytes=1000000", "--warning-unary-request-duration=50ms")
	client := connect(t, d.server, "", "127.0.0.2")
	put(t, client, "filler", strings.Repeat("x", 980_000))
	Eventually(t, ReadyLimit, "the cause", func() error {
		_, err := client.Put(t.Context(), "small", "v")
		Must(t, err)
		if out := d.run("slow"); unmatched(out, []string{`small +it waited \S+ for space, because the store is near its quota`}) != "" {
			return Wanted("the quota in\n%s", out)
		}
		return nil
	})
}
