package main

// These kinds of the part workloads reach a member in other ways: through a proxy, from the command line, with TLS, as a user, and
// for a lock.

import (
	"bytes"
	"fmt"
	"net"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"quorate/tests/harness"
)

// otherProcesses counts a proxy or a command without the member behind it.
func (w *workload) otherProcesses() {
	keys := scaled(50_000)
	w.fill(w.member, keys, smallPuts(keys))
	w.awaitRest(w.member)

	w.throughProxy("gRPC proxy", "grpc-proxy", "", keys)
	w.throughProxy("TCP gateway", "gateway", floorMark, keys)

	all := "etcdctl: get " + grouped(keys) + " keys"
	w.command("etcdctl: get a small key", scaled(30), 1, "get", smallKey(0))
	w.command(all, 2, keys, "get", "--prefix", smallPrefix)
	w.command(all+", as fields", 2, keys, "get", "--prefix", smallPrefix, "--write-out=fields")
}

func (w *workload) throughProxy(name, command, mark string, keys int) {
	address := harness.Address(w)
	pid, _ := w.launch(w.binary, command, "start", "--endpoints="+w.member.Endpoint(), "--listen-addr="+address)
	w.await(func() bool {
		connection, err := net.Dial("tcp", address)
		return err == nil && connection.Close() == nil
	})
	proxied := &workload{w.run, w.member, w.clients(1, &harness.Server{ClientURL: "http://" + address})[0]}
	w.must(proxied.get(smallKey(0), 1))

	measure := func(kind string, callers, count int, call func(caller, i int) error) {
		before := w.cpu(pid)
		w.callers(callers, upTo(count), call)
		w.add(name+": "+kind+mark, usage{cpu: w.cpu(pid) - before}.microsPer(count), micros)
	}
	measure("get a small key", 16, scaled(5000), func(_, i int) error { return proxied.get(smallKey(anyOf(keys, i)), 1) })
	measure("list "+grouped(keys)+" keys", 1, 4, func(_, _ int) error { return proxied.get(smallPrefix, keys, clientv3.WithPrefix()) })
}

// command runs the subject's own etcdctl so many times, and expects it to print so many keys.
func (w *workload) command(name string, count, keys int, words ...string) {
	line := append([]string{w.control(), "--endpoints=" + w.member.ClientURL, "--command-timeout=1m"}, words...)
	before := w.childrenCPU()
	for range count {
		w.must(expect("keys", bytes.Count(w.output(line...), []byte(smallPrefix)), keys))
	}
	w.add(name, usage{cpu: w.childrenCPU() - before}.microsPer(count), micros)
}

func withTLS(r *run) {
	member, _ := r.startSecured()
	w := &workload{r, member, r.clients(1, member)[0]}
	_, err := w.client.Put(w.ctx, "/large", randomBytes().value(0, 100_000))
	w.must(err)

	w.reads("TLS: connect, get and disconnect"+floorMark, 4, scaled(300), func(int) error { return w.connectAndGet() })
	w.reads("TLS: get 100 KB"+floorMark, 4, scaled(1500), func(int) error { return w.get("/large", 1) })
}

// logins have the default cost of bcrypt.
func (w *workload) logins() {
	permissions := scaled(500)
	addUser(w.run, w.client)
	as := func(user string) *workload {
		config := w.clientConfig(w.member)
		config.Username, config.Password = user, "secret"
		client, err := clientv3.New(config)
		w.must(err)
		w.Cleanup(func() { client.Close() })
		return &workload{w.run, w.member, client}
	}
	root, user := as("root"), as("bench")

	// Each user logs in once, because Quorate remembers a password that it has verified.
	auth, users := pb.NewAuthClient(w.client.ActiveConnection()), scaled(6)
	for i := range users {
		_, err := root.client.UserAdd(w.ctx, fmt.Sprint("user-", i), "secret")
		w.must(err)
	}
	w.reads("login: a user's first"+floorMark, 1, users, func(i int) error {
		_, err := auth.Authenticate(w.ctx, &pb.AuthenticateRequest{Name: fmt.Sprint("user-", i), Password: "secret"})
		return err
	})

	key := func(i int) string { return fmt.Sprint("/granted/", i%permissions) }
	w.writes("login: grant each of "+grouped(permissions)+" permissions", 4, permissions, func(i int) error {
		_, err := root.client.RoleGrantPermission(w.ctx, "bench", key(i), "", clientv3.PermissionType(clientv3.PermRead))
		return err
	})
	w.reads("login: get as a user with "+grouped(permissions)+" permissions", 16, scaled(5000), func(i int) error { return user.get(key(i), 0) })
}

// locks lets rivals take turns at the Go client's mutex, each on its own connection.
func (w *workload) locks() {
	for _, rivals := range []int{4, 100} {
		var mutexes []*concurrency.Mutex
		for _, client := range w.clients(rivals, w.member) {
			session, err := concurrency.NewSession(client, concurrency.WithTTL(3600))
			w.must(err)
			mutexes = append(mutexes, concurrency.NewMutex(session, "/lock"))
		}

		turns := scaled(500)
		w.writing(fmt.Sprint("lock and unlock, ", rivals, " rivals"), turns, func() {
			w.callers(rivals, upTo(turns), func(rival, _ int) error {
				if err := mutexes[rival].Lock(w.ctx); err != nil {
					return err
				}
				return mutexes[rival].Unlock(w.ctx)
			})
		})
	}
}
