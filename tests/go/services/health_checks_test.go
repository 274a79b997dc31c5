package services

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

func (s *scene) register(address string, words ...string) *process {
	return s.start(append([]string{"register", "services/web", "a", address, "--check-interval=50ms"}, words...)...)
}

// after waits for a line of `register`, and checks how many instances are listed then.
func (s *scene) after(p *process, line string, times int, instances int64) {
	s.t.Helper()
	p.says(line, times)
	if got := s.count("services/"); got != instances {
		s.t.Fatalf("%d instances after %q:\n%s", got, line, p.said.Text())
	}
}

func TestAnInstanceFollowsItsHTTPCheck(t *testing.T) {
	s := newScene(t)
	var status atomic.Int32
	status.Store(503)
	web := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, request *http.Request) {
		if request.RequestURI != "/health?deep=1" {
			out.WriteHeader(404)
		} else if code := status.Load(); code != 0 {
			out.WriteHeader(int(code))
		} else {
			<-request.Context().Done()
		}
	}))
	t.Cleanup(web.Close)

	p := s.register("10.0.0.7:80", "--check-http="+web.URL+"/health?deep=1")
	s.after(p, "status 503", 1, 0)
	status.Store(200)
	s.after(p, "registered", 1, 1)
	status.Store(0)
	s.after(p, "withdrawn", 1, 0)
	p.says("no answer within 2s", 1)
	status.Store(204)
	s.after(p, "registered", 2, 1)

	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(0, "")
	s.after(p, "", 0, 0)
}

func TestABodyWithoutALengthEndsWithItsConnection(t *testing.T) {
	s := newScene(t)
	web := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, request *http.Request) {
		connection, _, _ := out.(http.Hijacker).Hijack()
		defer connection.Close()
		if request.RequestURI == "/short" {
			io.WriteString(connection, "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok")
			return
		}
		io.WriteString(connection, "HTTP/1.0 200 OK\r\n\r\nok")
		// The connection then ends with a reset.
		connection.(*net.TCPConn).SetLinger(0)
	}))
	t.Cleanup(web.Close)

	s.after(s.register("10.0.0.7:80", "--check-http="+web.URL+"/short"), "short: EOF", 1, 0)
	s.after(s.register("10.0.0.7:80", "--check-http="+web.URL+"/reset"), "registered", 1, 1)
}

func TestAnHTTPCheckWaitsForTheBody(t *testing.T) {
	s := newScene(t)
	web := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, request *http.Request) {
		if request.RequestURI == "/long" {
			out.Write(make([]byte, 1<<20))
		}
		out.(http.Flusher).Flush()
		<-request.Context().Done()
	}))
	t.Cleanup(web.Close)

	s.after(s.register("10.0.0.7:80", "--check-http="+web.URL+"/stalled"), "no answer within", 1, 0)
	s.after(s.register("10.0.0.7:80", "--check-http="+web.URL+"/long"), "registered", 1, 1)
}

func TestAnInstanceWhosePortClosesIsWithdrawn(t *testing.T) {
	s := newScene(t)
	web := httptest.NewServer(nil)
	p := s.register(web.Listener.Addr().String(), "--check-tcp")
	s.after(p, "registered", 1, 1)
	web.Close()
	s.after(p, "withdrawn", 1, 0)
}

// The command is the service, so it starts before its check can pass. Its end is noticed while it is not listed, too.
func TestACommandRunsWhileItsCheckFails(t *testing.T) {
	s := newScene(t)
	p := s.register("a:1", "--check-command=test -e up", "--", "sh", "-c", "touch up; until [ -e end ]; do sleep 0.05; done; exit 7")
	s.after(p, "registered", 1, 1)
	Must(t, os.Remove(s.path("up")))
	s.after(p, "withdrawn", 1, 0)
	s.write("end", "")
	p.endsWith(7, "")
}

func TestOnlyFailuresInARowWithdraw(t *testing.T) {
	s := newScene(t)
	// Two runs of three fail, until the file `down` makes all of them fail.
	p := s.register("a:1", "--check-failures=3", "--check-command=echo >> runs; [ ! -e down ] && [ $(($(wc -l < runs) % 3)) = 1 ]")
	p.says("the check fails", 4)
	s.after(p, "registered", 1, 1)
	if strings.Contains(p.said.Text(), "withdrawn") {
		t.Fatal(p.said.Text())
	}
	s.write("down", "")
	s.after(p, "withdrawn", 1, 0)
}

func TestACheckThatHangsIsEnded(t *testing.T) {
	s := newScene(t)
	p := s.register("a:1", "--check-timeout=1s", "--check-command=sleep 600 & echo $! >> pids; wait")
	s.after(p, "it did not exit within 1s", 1, 0)
	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(0, "")
	first, _ := strconv.Atoi(strings.Fields(s.read("pids"))[0])
	if stat, err := os.ReadFile("/proc/" + strconv.Itoa(first) + "/stat"); err == nil && !strings.Contains(string(stat), ") Z") {
		t.Errorf("the check's child runs on: %s", stat)
	}
}

func TestARefusedInstanceEndsItsCommand(t *testing.T) {
	s := newScene(t, "--bcrypt-cost=4")
	for _, line := range []string{"user add root:r", "user grant-role root root", "user add u:p", "auth enable"} {
		s.run(0, "", strings.Fields(line)...)
	}
	s.register("a:1", "--user=u:p", "--check-command=true", "--", "sleep", "600").endsWith(1, "permission denied")
}

func TestWrongChecksAreRefused(t *testing.T) {
	s := newScene(t)
	for flag, text := range map[string]string{
		"--check-tcp": "needs an address", "--check-http=a/health": "needs a URL", "--check-command= ": "is empty", "--ttl=5": "needs --check-tcp",
	} {
		s.register("no-port", flag).endsWith(128, text)
	}
}

func TestEveryCheckOfOneKindCounts(t *testing.T) {
	s := newScene(t)
	s.after(s.register("a:1", "--check-command=false", "--check-command=true"), "the check fails", 1, 0)
}

func TestAnInstanceFollowsItsCheckWithoutAReaderOfTheOutput(t *testing.T) {
	s := newScene(t)
	reader, writer, err := os.Pipe()
	Must(t, err)
	reader.Close()
	defer writer.Close()
	p := s.prepare("register", "services/web", "a", "a:1", "--check-interval=50ms", "--check-command=test ! -e down")
	p.Stdout, p.Stderr = writer, writer
	p.launch()

	for range 2 {
		s.awaitCount("services/", 1)
		s.write("down", "")
		s.awaitCount("services/", 0)
		Must(t, os.Remove(s.path("down")))
	}
}

func TestAnOperatorSeesWhyACheckFails(t *testing.T) {
	s := newScene(t)
	s.write("check", "test -e up || { echo disk full >&2; exit 2; }")
	operator := s.start("discover", "services", "--failing", "--watch")
	p := s.register("a:1", "--tag=v2", "--check-command=sh check --token=secret")
	operator.says("web/a a:1 tags=v2 fails since ", 1)
	operator.says("Z: sh: exit status 2: disk full\n", 1)
	s.prints("", "discover", "services/web")

	s.write("up", "")
	operator.says("- web/a", 1)
	Must(t, os.Remove(s.path("up")))
	operator.says("disk full", 2)
	s.delete("failing-checks/")
	operator.says("disk full", 3)
	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(0, "disk full")
	s.prints("", "discover", "services/web", "--failing")
}

func TestAnInstanceNeedsNoRightToReportItsCheck(t *testing.T) {
	s := newScene(t, "--bcrypt-cost=4")
	for _, line := range []string{"user add root:r", "user grant-role root root", "user add u:p", "role add web",
		"role grant-permission web readwrite services/web/ --prefix", "user grant-role u web", "auth enable"} {
		s.run(0, "", strings.Fields(line)...)
	}
	p := s.register("a:1", "--user=u:p", "--check-command=test -e up")
	p.says("cannot write failing-checks/services/web/a", 1)
	s.write("up", "")
	p.says("registered", 1)
}

func TestInstancesAreSelectedByTag(t *testing.T) {
	s := newScene(t)
	s.put("services/web/b", `{"Addr":"b:1","Metadata":{"of":"the library"}}`)
	s.start("register", "services/web", "a", "a:1", "--tag=v2,canary", "--meta=zone=b", "--meta=note=x,\ny").says("registered", 1)
	const line = `a a:1 tags=v2,canary note="x,\ny" zone=b` + "\n"
	s.prints(line+"b b:1\n", "discover", "services/web/")
	s.prints(line, "discover", "services/web", "--tag=canary", "--tag=v2")
	s.prints("", "discover", "services/web", "--tag=canary", "--tag=v3")

	watcher := s.start("discover", "services/web", "--tag=v2", "--watch")
	watcher.says(line, 1)
	s.delete("services/web/b")
	s.put("services/web/a", instance("a:1"))
	watcher.says(line+"- a\n", 1)

	s.run(128, "--tag needs", "register", "services/web", "c", "c:1", "--tag=a b")
	s.run(128, "an address to listen on", "register", "services/web", "c", "0.0.0.0:80")
}

func TestADrainWithdrawsBeforeTheCommandIsTold(t *testing.T) {
	s := newScene(t)
	drain := func(time string) *process {
		p := s.register("a:1", "--check-command=true", "--drain="+time, "--", "sh", "-c",
			"trap 'exit 7' TERM; trap 'echo serving' USR1; echo ready; while sleep 0.05; do :; done")
		p.says("ready", 1)
		s.after(p, "registered", 1, 1)
		p.Process.Signal(syscall.SIGTERM)
		s.after(p, "withdrawn", 1, 0)
		return p
	}
	drain("100ms").endsWith(7, "")

	p := drain("1h")
	p.Process.Signal(syscall.SIGUSR1)
	s.after(p, "serving", 1, 0)
	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(7, "")
}
