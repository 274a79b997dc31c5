package services

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

func TestACommandGetsTheKeysAsVariables(t *testing.T) {
	s := newScene(t)
	s.put("app/db/host", "a b\xff", "app/set", "key", "app/ld/bind-now", "1", "app/zero", "\x00")
	for flags, expected := range map[string]string{"": "outer||", "--override": "key||", "--allow=LD_BIND_NOW": "outer|1|"} {
		p := s.prepare(append(strings.Fields("config run app "+flags), "--", "sh", "-c", `echo "$DB_HOST|$SET|$LD_BIND_NOW|$(cat)"; exit 7`)...)
		p.Env, p.Stdin = append(os.Environ(), "SET=outer"), strings.NewReader("input")
		p.launch().endsWith(7, "a b\xff|"+expected+"input")
		p.says(`"zero" is left out`, 1)
	}

	s.put("app/db_host", "twin")
	s.run(1, "both make DB_HOST", "config", "run", "app", "--", "true")
}

func TestACommandRestartsWhenItsVariablesChange(t *testing.T) {
	s := newScene(t)
	s.put("app/v", "1")
	p := s.start("config", "run", "app", "--restart", "--wait=0", "--stop-timeout=1s", "--", "sh", "-c",
		`trap '[ $V = deaf ] || exit 7' TERM; echo $V >> starts; while :; do sleep 0.05; done`)
	s.awaitFile("starts", "1\n")

	s.put("app/v", "1")
	s.put("app/V", "twin")
	p.says("keeps its variables", 1)
	s.delete("app/V")
	s.put("app/v", "deaf")
	s.awaitFile("starts", "1\ndeaf\n")
	s.put("app/v", "3")
	s.awaitFile("starts", "1\ndeaf\n3\n")

	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(7, "is killed")
}

func TestACommandOutlivesLocksAndTheLossOfItsKeys(t *testing.T) {
	s := newScene(t)
	s.put("app/v", "1")
	s.putOnLease("app/lock/1")
	p := s.start("config", "run", "app", "--restart", "--wait=0", "--", "sh", "-c", `echo "$V$LOCK_1$LOCK_2" >> starts; exec sleep 1000`)
	s.awaitFile("starts", "1\n")

	s.putOnLease("app/lock/2")
	s.delete("app/v")
	p.says("keeps its variables", 1)
	s.put("app/v", "2")
	s.awaitFile("starts", "1\n2\n")
}

func TestABusyLockDoesNotExtendTheQuietPeriod(t *testing.T) {
	s := newScene(t)
	s.put("app/v", "1")
	s.start("config", "run", "app", "--restart", "--wait=1s:1h", "--", "sh", "-c", `echo $V >> starts; exec sleep 1000`)
	s.awaitFile("starts", "1\n")

	s.put("app/v", "2")
	Eventually(t, time.Minute, "a restart", func() error {
		s.putOnLease("app/lock")
		if starts, _ := os.ReadFile(s.path("starts")); string(starts) != "1\n2\n" {
			return fmt.Errorf("the command has started with %q", starts)
		}
		return nil
	})
}

func TestAServiceDoesNotInheritTheLogin(t *testing.T) {
	s := newScene(t)
	s.put("app/v", "1")
	own := NewAuthority(t, "clients").Issue("root", nil)
	login := fmt.Sprintf("[root r token %s %s]", own.CertFile, own.KeyFile)
	for line, expected := range map[string]string{
		"config run app": "[]", "config run app --restart": "[]", "register services/web a 127.0.0.1:1": "[]",
		"config run app --pass-login": login, "register services/web a 127.0.0.1:1 --pass-login": login,
	} {
		p := s.prepare(append(strings.Fields(line), "--", "sh", "-c",
			`set -- $ETCDCTL_USER $ETCDCTL_PASSWORD $ETCDCTL_AUTH_JWT_TOKEN $ETCDCTL_CERT $ETCDCTL_KEY; echo "[$*]"`)...)
		p.Env = append(os.Environ(), "ETCDCTL_USER=root", "ETCDCTL_PASSWORD=r", "ETCDCTL_AUTH_JWT_TOKEN=token",
			"ETCDCTL_CERT="+own.CertFile, "ETCDCTL_KEY="+own.KeyFile)
		p.launch().endsWith(0, expected)
	}
}

func TestAPipelineGetsNoValues(t *testing.T) {
	s := newScene(t)
	s.put("app/password", "old-secret")
	s.write("app.yaml", "password: new-secret\n")
	s.run(1, `change  "app/password": "old-secret" -> "new-secret"`, "config", "diff", "app", "app.yaml", "--show-values")
	for _, line := range []string{"config apply app app.yaml", "rollback app/ --to=2"} {
		if said := s.output(strings.Fields(line)...); strings.Contains(said, "secret") || !strings.Contains(said, "change  \"app/password\"\n") {
			t.Errorf("%s: %s", line, said)
		}
	}
}
