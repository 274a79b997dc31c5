package main

// The part others holds short measurements, most of them by `quorate bench`.

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

func others(ctx context.Context) {
	table(ctx, "TLS and a user: 256 calls in flight on 16 connections of `quorate bench`, one member", secured, quorate, etcd)
	table(ctx, "The v2 API: 256 clients of `quorate bench`, one member", v2, quorate, oldEtcd)
	table(ctx, "Beside a flood: p99 of two clients with 200 calls/s each, one member", floods, quorate, etcd)
	table(ctx, "Restore: Quorate from its continuous backup, etcd from a snapshot", restore, quorate, etcd)
}

func secured(r *run) {
	// The puts write nearly all keys that the gets read.
	const load = " --clients=256 --connections=16 --key-space=2000"
	// Logins are not the subject, so they get the lowest cost.
	member, authority := r.startSecured("--bcrypt-cost=4")
	members := []*harness.Server{member}
	addUser(r, r.clients(1, members...)[0])
	access := []string{"--cacert=" + authority.File, "--user=bench:secret"}
	r.throughput("put", members, "put"+load, access...)
	r.throughput("get", members, "range"+load, access...)
}

// startSecured returns a fresh member that serves its clients over TLS.
func (r *run) startSecured(flags ...string) (*harness.Server, *harness.Authority) {
	authority := harness.NewAuthority(r, "performance")
	return harness.StartClusterOf(r, r.binary, 1, func(member *harness.Server) {
		r.configure(member, flags...)
		own := authority.Issue("member", harness.For(member.Endpoint()))
		member.Secure(authority.Trusting(), "--cert-file="+own.CertFile, "--key-file="+own.KeyFile)
	}).Members[0], authority
}

// addUser enables authentication, with a user who may use the keys of `quorate bench`.
func addUser(r *run, client *clientv3.Client) {
	must := func(_ any, err error) { r.must(err) }
	for _, name := range []string{"root", "bench"} {
		must(client.RoleAdd(r.ctx, name))
		must(client.UserAdd(r.ctx, name, "secret"))
		must(client.UserGrantRole(r.ctx, name, name))
	}
	must(client.RoleGrantPermission(r.ctx, "bench", "bench/", "bench0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(client.AuthEnable(r.ctx))
}

func v2(r *run) {
	const load = " --clients=256 --key-space=2000"
	members := r.start(1, "--enable-v2").Members
	r.bench(members, seconds(0), "v2-get --fill"+load)()
	r.throughput("set", members, "v2-set"+load)
	r.throughput("get", members, "v2-get"+load)
}

func floods(r *run) {
	for _, flood := range []struct{ name, work string }{
		{"no flood", ""},
		{"puts, 1,000 at a time", "put --clients=1000 --connections=4"},
		{"puts of 100 KB, 32 at a time", "put --clients=32 --connections=1 --value-size=100000 --key-space=100"},
		{"lists of 10 MB, 16 at a time", "range --prefix --clients=16 --connections=1 --key-prefix=" + smallPrefix},
		{"1,000 watchers of 8 writers", "watch --watchers=1000 --connections=4"},
	} {
		// Each flood gets a fresh member and ends with it, so that no backlog reaches the next one.
		r.apart(func(r *run) { besideFlood(r, flood.name, flood.work) })
	}
}

func besideFlood(r *run, name, work string) {
	members := r.start(1).Members
	if strings.HasPrefix(work, "range") {
		r.fill(members[0], 33_000, smallPuts(33_000))
	}
	r.settle()
	if work != "" {
		// The flood's generator gets idle time only, as if it ran on another machine.
		pid, output := r.launch(append([]string{"chrt", "--idle", "0"}, benchLine(members, time.Minute, work)...)...)
		defer func() {
			if strings.HasPrefix(field(r.read(fmt.Sprintf("/proc/%d/status", pid)), "State"), "Z") {
				r.Fatalf("the flood ended early: %s", output())
			}
		}()
		r.sleep(seconds(0.5))
	}

	const modest = " --clients=4 --connections=1 --rate=200 --key-prefix=modest/"
	gets, puts := r.bench(members, seconds(4), "range"+modest), r.bench(members, seconds(4), "put"+modest)
	r.add(name+": get", gets().Latency.P99, millis)
	r.add(name+": put", puts().Latency.P99, millis)
}

func awaitUpload(r *run, member *harness.Server) {
	// The status fails until the backup has begun.
	const script = `until "$0" ctl --endpoints="$1" backup status 2>&1 | grep -q "Everything is uploaded"; do sleep 0.1; done`
	r.output("sh", "-c", script, tools, member.ClientURL)
}

// restoreTarget returns a member that has yet to start, and the flags that restore into its data directory.
func (r *run) restoreTarget() (*harness.Server, []string) {
	member := harness.NewServer(r, r.binary, "restored")
	r.configure(member)
	return member, []string{"--data-dir=" + member.DataDir, "--name=restored", "--initial-cluster=restored=" + member.PeerURL,
		"--initial-advertise-peer-urls=" + member.PeerURL}
}

func (r *run) saveSnapshotAs(client *clientv3.Client, path string) {
	file, err := os.Create(path)
	r.must(err)
	saveSnapshot(r, client, file)
	r.must(file.Close())
}

func restore(r *run) {
	count, place := scaled(200_000), r.TempDir()
	restored, target := r.restoreTarget()

	var line []string
	if r.subject == quorate {
		member := r.start(1, "--quorate-backup-to="+place).Members[0]
		awaitUpload(r, member)
		r.fill(member, count, smallPuts(count))
		r.output(tools, "ctl", "--endpoints="+member.ClientURL, "backup", "stop")
		line = []string{tools, "backup", "restore", place}
	} else {
		member := r.start(1).Members[0]
		r.fill(member, count, smallPuts(count))
		r.saveSnapshotAs(r.clients(1, member)[0], place+"/snapshot")
		line = []string{r.utility(), "snapshot", "restore", place + "/snapshot"}
	}

	r.settle()
	took := timed(func() { r.output(append(line, target...)...) })
	r.addSeconds(grouped(count)+" keys into a data directory", took)
	r.addSeconds("the same, and the first start until it is healthy", took+timed(func() {
		restored.Start("", "new")
		r.awaitHealth(restored)
	}))
}
