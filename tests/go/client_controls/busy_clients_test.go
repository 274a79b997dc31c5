package clientcontrols

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestTheHeaviestAreNamedAcrossMembersAfterTheyHaveGone(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3, "--bcrypt-cost=4")
	d := &desk{t: t, server: c.Members[0]}
	d.addUsers("batch", "web")

	web := connect(t, c.Members[1], "web", "127.0.0.3")
	watch(t, web, "app/web/")
	lease, err := web.Grant(t.Context(), 600)
	Must(t, err)
	put(t, web, "app/web/large", strings.Repeat("x", 1_100_000), clientv3.WithLease(lease.ID))
	for _, member := range c.Members[1:] {
		batch := connect(t, member, "batch", "127.0.0.2")
		for number := range 100 {
			put(t, batch, fmt.Sprint("app/jobs/", number%2), "v")
		}
		batch.Close()
	}
	if _, err := web.Get(t.Context(), "secret"); err == nil {
		t.Fatal("web may not read that key")
	}

	d.run("top --by=users --once", `USER\n +\d+% +202 .* batch$`)
	d.run("top --by=addresses --last=day --once", `ADDRESS\n.* 127.0.0.2$`)
	d.run("top --by=clients --last=hour --once", `LIBRARY\n.* 127.0.0.2:(\d+|\*) +batch +grpc-go`)
	d.run("top --by=prefixes --once", ` 200 .* app/jobs/$`)
	d.run("top --by=keys --sort=bytes --rows=1 --once", `KEY\n.* 1.1 MB .* app/web/large\n\z`)
	d.await("clients", `m1 +127.0.0.3:\d+ +web .* 1 +1 +0 B .* grpc-go`, `m2 +127.0.0.2:\d+ +batch +101 `)
	d.run("slow", `^(large|slow) .* web +Put .* app/web/large`, `^refused .* web +Range .* secret +etcdserver: permission denied`)
	d.run("du app", `^ +2 +22 B +198 .* app/jobs/$`, `^ +3 +1.1 MB .*total`)

	var ranking struct {
		Entries []struct {
			User  string
			Calls int
		}
	}
	d.json("top --by=users --once", &ranking)
	if first := ranking.Entries[0]; first.User != "batch" || first.Calls != 202 {
		t.Errorf("%+v", ranking)
	}
	for _, line := range []string{"clients", "slow", "du", "limit list"} {
		d.json(line, new(map[string]any))
	}

	for _, line := range []string{"clients", "top --by=keys --once", "slow", "du app/", "limit set user:web --requests=1", "clients kill user:batch"} {
		d.as("web").ends(1, line, "permission denied")
	}
	c.Members[2].Kill()
	d.ends(1, "top --by=users --once", ` 101 .* batch$`, "the clients of member m2 .* are left out")
}

func TestNamesStayTextAndTablesStaySmall(t *testing.T) {
	d := single(t)
	request, err := http.NewRequest("GET", d.server.ClientURL+"/v2/keys/%1b%5b2J%0afake?prevIndex=x", nil)
	Must(t, err)
	response, err := http.DefaultClient.Do(request)
	Must(t, err)
	response.Body.Close()
	client := connect(t, d.server, "", "127.0.0.2")
	put(t, client, "\x1b[2J\n\xff/a", "v")
	for _, line := range []string{"top --by=keys --once", "top --by=prefixes --once", "slow", "du"} {
		if out := d.run(line, `\\x1b\[2J\\n`); strings.ContainsAny(out, "\x1b") {
			t.Errorf("%s: %q", line, out)
		}
	}

	read := func(from, count int) {
		for number := from; number < from+count; number++ {
			_, err := client.Get(t.Context(), fmt.Sprintf("%d/%d/%s", number, number, strings.Repeat("k", 4_000)), clientv3.WithSerializable())
			Must(t, err)
		}
	}
	read(0, 1_000)
	before := d.server.Memory()
	read(1_000, 6_000)
	if grown := d.server.Memory() - before; grown > 16<<20 {
		t.Errorf("24 MB of names made the member grow by %d bytes", grown)
	}
}

func TestAProxyWithANamespaceShowsNothingOutsideIt(t *testing.T) {
	d := single(t)
	d.run("put k outside")
	d.run("put ns/k inside")
	proxy := &desk{t: t, server: d.server.StartProxy("--namespace=ns/")}
	proxy.run("history k", `\Arevision 3: "inside"\n\z`)
	for _, line := range []string{"du", "top --by=keys --once", "limit set prefix:k --keys=0"} {
		proxy.ends(1, line, "namespace")
	}
}

func TestAFloodIsNamedAlthoughItConnectsForEachCall(t *testing.T) {
	d := single(t)
	modest := connect(t, d.server, "", "127.0.0.2")
	for range 20 {
		put(t, modest, "k", "v")
	}
	flood := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for range 200 {
		response, err := flood.Get(d.server.ClientURL + "/v2/keys/")
		Must(t, err)
		response.Body.Close()
	}
	d.await("top --by=clients --once", `LIBRARY\n.* 127.0.0.1:\* .*Go-http-client`)
}

func TestWorkCountsComparedAndRevokedKeys(t *testing.T) {
	d := single(t)
	filler := connect(t, d.server, "", "127.0.0.2")
	lease, err := filler.Grant(t.Context(), 600)
	Must(t, err)
	for batch := range 10 {
		var puts []clientv3.Op
		for number := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("k/", batch, "/", number), "v", clientv3.WithLease(lease.ID)))
		}
		_, err := filler.Txn(t.Context()).Then(puts...).Commit()
		Must(t, err)
	}

	exist := clientv3.Compare(clientv3.Version("k/"), ">", 0).WithPrefix()
	_, err = connect(t, d.server, "", "127.0.0.3").Txn(t.Context()).If(exist).Commit()
	Must(t, err)
	_, err = connect(t, d.server, "", "127.0.0.4").Txn(t.Context()).If(exist).Then(clientv3.OpPut("w", "v")).Commit()
	Must(t, err)
	_, err = connect(t, d.server, "", "127.0.0.5").Revoke(t.Context(), lease.ID)
	Must(t, err)

	var ranking struct {
		Entries []struct {
			Address string
			Work    int
		}
	}
	d.json("top --by=addresses --sort=work --once", &ranking)
	for _, entry := range ranking.Entries[:4] {
		if entry.Work < 500 {
			t.Errorf("%+v", ranking)
		}
	}
}
