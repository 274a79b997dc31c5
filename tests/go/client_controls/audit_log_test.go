package clientcontrols

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	. "quorate/tests/harness"
)

const stamp = `\d{4}-\d\d-\d\dT[\d:]{8}Z`

func TestAuthorsSurviveRestartsAndAreInTheBackup(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3, "--bcrypt-cost=4")
	d := &desk{t: t, server: c.Members[0]}
	d.addUsers("anna", "ben")
	anna, ben := connect(t, c.Members[1], "anna", "127.0.0.2"), connect(t, c.Members[2], "ben", "127.0.0.3")

	// The first write reaches the backup in a copy of the store, and the others in its log.
	put(t, anna, "app/k", "1")
	backup := t.TempDir()
	d.await("backup start "+backup, backup)
	_, err := ben.Txn(t.Context()).Then(clientv3.OpDelete("app/", clientv3.WithPrefix())).Commit()
	Must(t, err)
	revoked, err := anna.Grant(t.Context(), 600)
	Must(t, err)
	put(t, anna, "app/k", "2", clientv3.WithLease(revoked.ID))
	_, err = ben.Revoke(t.Context(), revoked.ID)
	Must(t, err)
	expired, _ := PutExpiring(t, anna, 4, "3", "app/k")

	lines := []string{
		`^` + stamp + `, by anna, from 127.0.0.2:\d+, revision 2: "1"$`,
		`^` + stamp + `, by ben, from 127.0.0.3:\d+, revision 3: deleted$`,
		fmt.Sprintf(`^%s, lease %016x was revoked, by ben, from \S+, revision 5: deleted$`, stamp, revoked.ID),
		fmt.Sprintf(`^%s, lease %016x expired, revision 7: deleted$`, stamp, expired),
	}
	d.await("history app/k", lines...)
	d.run("backup stop")
	whole := d.run("history app/k")
	d.as("ben").run("history app/k", `by anna, revision 2: `)
	d.as("ben").ends(1, "history other", "permission denied")
	d.run("history app/k -w json", `"Events":\[`, `"Authors":\[\{.*"user":"anna"`)

	for _, member := range c.Members {
		member.Kill()
	}
	d.run("history app/k --backup="+backup, lines...)
	c.StartAll()
	c.AwaitReady()
	for _, member := range c.Members {
		if after := (&desk{t, member, d.flags}).run("history app/k"); after != whole {
			t.Errorf("%s has\n%s\ninstead of\n%s", member.Name, after, whole)
		}
	}
}

// audited returns the text of an audit log and of the files that were set aside, when it matches the patterns.
func audited(t *testing.T, path string, patterns ...string) (text string) {
	t.Helper()
	Eventually(t, ReadyLimit, "the audit log", func() error {
		files, _ := filepath.Glob(strings.TrimSuffix(path, ".log") + "*")
		text = ""
		for _, file := range files {
			content, _ := os.ReadFile(file)
			text += string(content)
		}
		if missing := unmatched(text, patterns); missing != "" {
			return Wanted("%q in\n%s", missing, text[max(0, len(text)-8_000):])
		}
		return nil
	})
	return text
}

// inSequence checks that each line is JSON, and that the count of dropped lines explains every gap.
func inSequence(t *testing.T, text string) {
	t.Helper()
	last := 0
	for line := range strings.Lines(text) {
		var fields struct{ Seq, Lines int }
		Must(t, json.Unmarshal([]byte(line), &fields))
		if fields.Seq != last+1+fields.Lines {
			t.Fatalf("after line %d: %s", last, line)
		}
		last = fields.Seq
	}
}

func TestTheAuditLogCoversEveryDoorAndHoldsNoSecret(t *testing.T) {
	folder := t.TempDir()
	path, rules := filepath.Join(folder, "audit.log"), filepath.Join(folder, "rules")
	Must(t, os.WriteFile(rules, []byte("record kind=read prefix=app/secret/\nskip kind=write prefix=app/noise/\nrecord prefix=/secrets/\n"), 0o600))
	d := single(t, "--quorate-audit-log="+path, "--quorate-audit-rules="+rules)
	send := func(method, path, body string) {
		request, err := http.NewRequest(method, d.server.ClientURL+path, strings.NewReader(body))
		Must(t, err)
		response, err := http.DefaultClient.Do(request)
		Must(t, err)
		response.Body.Close()
	}
	send("POST", "/v3/kv/put", `{"key":"anNvbg==","value":"aGlkZGVu"}`)
	send("POST", "/v3/lock/lock", `{"name":"bG9jaw=="}`)
	send("PUT", "/v2/keys/two?value=hidden", "")
	send("PUT", "/v2/auth/users/carl", `{"user":"carl","password":"hidden"}`)

	send("DELETE", "/v2/keys/two/", "")
	send("GET", "/v2/keys/secrets", "")
	d.run("del json")
	d.run("del json")

	d.addUsers("anna")
	anna := connect(t, d.server, "anna", "127.0.0.2")
	put(t, anna, "app/noise/a", "hidden")
	_, err := anna.Txn(t.Context()).If(clientv3.Compare(clientv3.Value("app/noise/a"), "!=", "hidden")).
		Then(clientv3.OpPut("app/not-taken", "hidden")).Else(clientv3.OpPut("app/taken\n", "hidden")).Commit()
	Must(t, err)
	d.as("anna").run("get app/unrecorded")
	watch(t, anna, "app/secret/")
	_, err = v3electionpb.NewElectionClient(anna.ActiveConnection()).Observe(t.Context(), &v3electionpb.LeaderRequest{Name: []byte("app/secret/e")})
	Must(t, err)
	audited(t, path, `"method":"Observe".*"key":"app/secret/e/"`)
	d.as("anna").ends(1, "get other", "permission denied")
	d.as("ben").ends(2, "get other", "authentication failed")
	d.server.Signal(syscall.SIGTERM)
	d.server.AwaitExit(ReadyLimit)
	d.server.Start("", "new")
	d.await("limit set user:anna --requests=7", "user:anna")

	text := audited(t, path,
		`"api":"json","method":"Put","kind":"write","keys":\[\{"op":"put","key":"json"\}\],"outcome":"ok","revision":2\}`,
		`"method":"Lock","kind":"write","lease":"\w+","keys":\[\{"op":"lock","key":"lock/"`,
		`"api":"v2","method":"PUT","kind":"write","keys":\[\{"op":"put","key":"/two"\}\],"outcome":"ok","revision":\d+`,
		`"api":"v2","method":"PUT","kind":"admin","path":"/v2/auth/users/carl"`,
		`"op":"delete","key":"/two"\}`, `"op":"get","key":"/secrets"`,
		`"key":"json","deleted":1\}.*\n.*"key":"json","deleted":0\}`,
		`"method":"UserAdd","kind":"admin","account":"anna","outcome":"ok"`,
		`"address":"127.0.0.2:\d+","user":"anna","api":"grpc","method":"Txn".*"key":"app/taken\\\\n".*"succeeded":false`,
		`"user":"anna".*"op":"watch","key":"app/secret/"`,
		`"user":"anna".*"key":"other".*"outcome":"refused","error":"etcdserver: permission denied"`,
		`"kind":"login","account":"ben","outcome":"refused"`,
		`"event":"stop"\}\n.*"event":"start"\}`,
		`"user":"root".*"action":"set user:anna requests=7"`)
	inSequence(t, text)
	for _, absent := range []string{"hidden", "aGlkZGVu", "pw-", "not-taken", "unrecorded", `"op":"put","key":"app/noise/a"`} {
		if strings.Contains(text, absent) {
			t.Errorf("the log holds %q", absent)
		}
	}
	if found, _ := os.Stat(path); found.Mode() != 0o600 {
		t.Errorf("the mode is %v", found.Mode())
	}
}

// writeLong makes lines of 60 KB each, and returns the first error.
func writeLong(client *clientv3.Client, lines int) error {
	var deletions []clientv3.Op
	for number := range 60 {
		deletions = append(deletions, clientv3.OpDelete(fmt.Sprintf("%01000d", number)))
	}
	for range lines {
		if _, err := client.Txn(client.Ctx()).Then(deletions...).Commit(); err != nil {
			return err
		}
	}
	return nil
}

func TestTheAuditLogRotatesAndFollowsItsPath(t *testing.T) {
	path, link := filepath.Join(t.TempDir(), "audit.log"), filepath.Join(t.TempDir(), "link.log")
	Must(t, os.Symlink(path, link))
	d := single(t, "--quorate-audit-log="+link, "--quorate-audit-max-megabytes=1")
	Must(t, writeLong(connect(t, d.server, "", "127.0.0.2"), 40))
	d.run("put last v")
	inSequence(t, audited(t, path, `"key":"last"`))
	if files, _ := filepath.Glob(strings.TrimSuffix(path, ".log") + "-*"); len(files) == 0 {
		t.Error("no file was set aside")
	}

	Must(t, os.Remove(path))
	d.run("put after v")
	audited(t, path, `"key":"after"`)
}

// The log's folder is moved away for a time, so that nothing can be written.
func TestAnAuditLogThatFailsDropsOrRefuses(t *testing.T) {
	for _, mode := range []string{"drop", "refuse"} {
		t.Run(mode, func(t *testing.T) {
			folder := filepath.Join(t.TempDir(), "logs")
			Must(t, os.Mkdir(folder, 0o700))
			d := single(t, "--quorate-audit-log="+folder+"/audit.log", "--quorate-audit-on-full="+mode)
			client := connect(t, d.server, "", "127.0.0.2")
			lease, err := client.Grant(t.Context(), 600)
			Must(t, err)

			Must(t, os.Rename(folder, folder+".away"))
			if said, code := d.try("put", "first", "v"); (code != 0) != (mode == "refuse") {
				t.Errorf("the first write without a line: %s", said)
			}
			d.server.AwaitLog("cannot write the audit log")
			if err := writeLong(client, 160); (err != nil) != (mode == "refuse") {
				t.Errorf("writes ended with %v", err)
			}
			_, err = client.KeepAliveOnce(within(t, ReadyLimit), lease.ID)
			Must(t, err)
			d.run("get first")
			if d.run("role add during"); mode == "refuse" && !d.server.Logs(`\"method\":\"RoleAdd\"`) {
				t.Error("no log has the administrative change")
			}
			if _, err := v3lockpb.NewLockClient(client.ActiveConnection()).Unlock(t.Context(), &v3lockpb.UnlockRequest{Key: []byte("first")}); (err != nil) != (mode == "refuse") {
				t.Errorf("the deletion of a key that is no lock ended with %v", err)
			}

			isHealthy := func(wanted bool) {
				t.Helper()
				_, code := d.try("health")
				top, _ := d.try("top", "--once")
				says := map[string]bool{"ctl health": code == 0, "top": strings.Contains(top, " healthy ")}
				for _, page := range []string{"/health", "/readyz"} {
					code, _ := Page(t, d.server.ClientURL+page)
					says[page] = code == 200
				}
				for who, said := range says {
					if said != wanted {
						t.Errorf("healthy for %s: %v", who, said)
					}
				}
			}
			isHealthy(mode == "drop")
			if said, _ := d.try("health"); !strings.Contains(said, "audit log") {
				t.Errorf("health says %s", said)
			}

			Must(t, os.Rename(folder+".away", folder))
			d.server.AwaitLog("the audit log is written again")
			isHealthy(true)
			d.run("put last v")
			inSequence(t, audited(t, folder+"/audit.log", `"event":"dropped","lines":\d+`, `"key":"last"`))
		})
	}
}

func TestAMemberWhoseAuditLogFailsLeavesItsClientsToTheOthers(t *testing.T) {
	t.Parallel()
	folders := t.TempDir()
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		Must(t, os.Mkdir(filepath.Join(folders, s.Name), 0o700))
		s.AddFlags("--quorate-audit-log=" + filepath.Join(folders, s.Name, "audit.log"))
	})
	client := Client(t, c.Members...)
	fail := func(s *Server) {
		Must(t, os.Rename(filepath.Join(folders, s.Name), filepath.Join(folders, s.Name+".away")))
		if _, err := Client(t, s).Put(within(t, ReadyLimit), "k", "v"); err == nil {
			t.Fatalf("%s acknowledges a write without its line", s.Name)
		}
	}

	fail(c.Members[0])
	c.Members[0].AwaitLog("this member withdraws from its clients, so that they use the other members")
	Eventually(t, ReadyLimit, "a client that has left", func() error { return writeLong(client, 3) })
	Must(t, writeLong(client, 30))

	// If no member is sound, an operator must still get in.
	fail(c.Members[1])
	fail(c.Members[2])
	c.Members[0].AwaitLog("this member accepts clients again")
	_, err := Client(t, c.Members[0]).Get(within(t, ReadyLimit), "k")
	Must(t, err)
}

func TestABurstOfLinesWaitsForTheAuditLog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	d := single(t, "--quorate-audit-log="+path)
	client := connect(t, d.server, "", "127.0.0.2")
	var writers sync.WaitGroup
	for range 300 {
		writers.Go(func() {
			if err := writeLong(client, 2); err != nil {
				t.Error(err)
			}
		})
	}
	writers.Wait()
	text := audited(t, path)
	if lines := strings.Count(text, `"method":"Txn"`); lines != 600 || strings.Contains(d.server.LogText(), "cannot write the audit log") {
		t.Errorf("%d lines, and the member says:\n%s", lines, d.server.LogText())
	}
}

func TestLinesThatAStopLosesAreCounted(t *testing.T) {
	folder := filepath.Join(t.TempDir(), "logs")
	Must(t, os.Mkdir(folder, 0o700))
	d := single(t, "--quorate-audit-log="+folder+"/audit.log", "--quorate-audit-on-full=drop")
	d.run("put kept v")
	audited(t, folder+"/audit.log", `"key":"kept"`)

	Must(t, os.Rename(folder, folder+".away"))
	d.run("put lost v")
	d.server.Signal(syscall.SIGTERM)
	if !d.server.Logs(`"lines":2`) {
		t.Error("the member's log does not count the put and the stop")
	}
	d.server.AwaitExit(ReadyLimit)
	Must(t, os.Rename(folder+".away", folder))
	d.server.Start("", "new")
	audited(t, folder+"/audit.log", `"key":"kept".*\n.*"event":"start","after_gap":true`)
}

func TestRefusalsDoNotPushOtherLinesOut(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	d := single(t, "--quorate-audit-log="+path, "--quorate-audit-max-megabytes=1", "--quorate-audit-max-files=2")
	d.addUsers("anna")
	d.run("put app/evidence v")

	stranger := connect(t, d.server, "", "127.0.0.2")
	for range 1_000 {
		if writeLong(stranger, 1) == nil {
			t.Fatal("a stranger has written")
		}
	}
	d.as("anna").ends(1, "get other", "permission denied")
	inSequence(t, audited(t, path, `"key":"app/evidence"`, `"event":"dropped"`, `"user":"anna".*"key":"other"`))
}

func TestAnAcknowledgedWriteHasItsLine(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	d := single(t, "--quorate-audit-log="+path)
	client := connect(t, d.server, "", "127.0.0.2")
	post := func(path, kind, body string) {
		reply, err := http.Post(d.server.ClientURL+path, kind, strings.NewReader(body))
		Must(t, err)
		reply.Body.Close()
	}

	// The file is read at once, as it would be found after a kill.
	for round := 1; round <= 20; round++ {
		for line, write := range map[string]func(){
			`"api":"grpc","method":"Put"`:     func() { put(t, client, "k", "v") },
			`"api":"grpc","method":"RoleAdd"`: func() { client.RoleAdd(t.Context(), fmt.Sprint("r", round)) },
			`"api":"json","method":"Put"`:     func() { post("/v3/kv/put", "application/json", `{"key":"aw=="}`) },
			`"api":"v2","method":"POST"`:      func() { post("/v2/keys/k", "application/x-www-form-urlencoded", "value=v") },
		} {
			write()
			text, err := os.ReadFile(path)
			Must(t, err)
			if count := strings.Count(string(text), line); count != round {
				t.Fatalf("%d lines with %s after %d writes", count, line, round)
			}
		}
	}
}
