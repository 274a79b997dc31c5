package overload

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	. "quorate/tests/harness"
)

var voluntarySwitches = regexp.MustCompile(`\nvoluntary_ctxt_switches:\s+(\d+)`)

// activity returns how often a process has woken up, and for how long its threads have run.
func activity(t *testing.T, pid int) (wakeUps int, ran time.Duration) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
	Must(t, err)
	if len(threads) == 0 {
		t.Fatalf("process %d has ended", pid)
	}
	for _, thread := range threads {
		status, _ := os.ReadFile(thread + "/status")
		times, _ := os.ReadFile(thread + "/schedstat")
		if found := voluntarySwitches.FindSubmatch(status); found != nil {
			var switches int
			var running time.Duration
			fmt.Sscan(string(found[1]), &switches)
			fmt.Sscan(string(times), &running)
			wakeUps, ran = wakeUps+switches, ran+running
		}
	}
	return wakeUps, ran
}

// awaitRest waits for a second in which a process wakes up seldom. A thread that spins never wakes up, so its time counts too.
func awaitRest(t *testing.T, pid, wakeUpsPerSecond int) {
	began := time.Now()
	wokeBefore, ranBefore := activity(t, pid)
	verdict := Wanted("a whole second")
	Eventually(t, ReadyLimit, "the rest", func() error {
		if passed := time.Since(began); passed >= time.Second {
			woke, ran := activity(t, pid)
			verdict = Wanted("%d wake-ups and %v of CPU in %v", woke-wokeBefore, ran-ranBefore, passed)
			if float64(woke-wokeBefore) <= float64(wakeUpsPerSecond)*passed.Seconds() && ran-ranBefore < passed/20 {
				t.Log(verdict)
				return nil
			}
			began, wokeBefore, ranBefore = time.Now(), woke, ran
		}
		return verdict
	})
}

// running starts a command, waits until it prints a text, and returns its process ID.
func running(t *testing.T, text string, line ...string) (pid int) {
	said := Beside(t, append([]string{"sh", "-c", `echo $$; exec "$@"`, "-"}, line...)...)
	Eventually(t, ReadyLimit, "the command's output", func() error {
		if _, err := fmt.Sscan(said.Text(), &pid); err != nil || !strings.Contains(said.Text(), text) {
			return Wanted("%q in %q", text, said.Text())
		}
		return nil
	})
	return pid
}

const idleWatch = `{"create_request":{"key":"aw=="}}`

func watchOverGRPC(t *testing.T, endpoint string) {
	connection, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	Must(t, err)
	t.Cleanup(func() { connection.Close() })
	stream, err := pb.NewWatchClient(connection).Watch(t.Context())
	Must(t, err)
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
	Must(t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
	_, err = stream.Recv()
	Must(t, err)
}

func watchOverHTTP(t *testing.T, endpoint string) {
	reply, err := http.Post("http://"+endpoint+"/v3/watch", "application/json", strings.NewReader(idleWatch))
	Must(t, err)
	t.Cleanup(func() { reply.Body.Close() })
	_, err = bufio.NewReader(reply.Body).ReadString('\n')
	Must(t, err)

	socket, _, err := websocket.DefaultDialer.Dial("ws://"+endpoint+"/v3/watch", nil)
	Must(t, err)
	t.Cleanup(func() { socket.Close() })
	Must(t, socket.WriteMessage(websocket.TextMessage, []byte(idleWatch)))
	_, _, err = socket.ReadMessage()
	Must(t, err)

	waiter, err := http.Get("http://" + endpoint + "/v2/keys/k?wait=true&stream=true")
	Must(t, err)
	t.Cleanup(func() { waiter.Body.Close() })

	silent, err := net.Dial("tcp", endpoint)
	Must(t, err)
	t.Cleanup(func() { silent.Close() })
}

func TestEveryProgramRestsWhenItsClientsDo(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	_, err := client.Put(t.Context(), "app/a", "first")
	Must(t, err)

	proxy, gateway := s.StartProxy(), Address(t)
	ctl := func(text string, words ...string) int {
		return running(t, text, append([]string{filepath.Join(filepath.Dir(Programs(t).Control), "quorate"), "ctl", "--endpoints", s.ClientURL}, words...)...)
	}
	programs := map[string]int{
		"member":     s.PID(),
		"grpc-proxy": proxy.PID(),
		"gateway":    running(t, "ready to proxy", Programs(t).Server, "gateway", "start", "--listen-addr", gateway, "--endpoints", s.Endpoint()),
		"watch":      ctl("PUT", "watch", "app/", "--prefix", "--rev=1"),
		"render":     ctl("reloaded", "render", "app", "--to-folder", t.TempDir(), "--reload", "echo reloaded"),
		"config run": ctl("started", "config", "run", "app", "--", "sh", "-c", "echo started; exec tail --pid=$PPID -f /dev/null"),
		"elect":      ctl("leader", "elect", "election", "leader"),
	}
	for range 50 {
		for _, endpoint := range []string{s.Endpoint(), gateway} {
			watchOverGRPC(t, endpoint)
			watchOverHTTP(t, endpoint)
		}
		watchOverGRPC(t, proxy.Endpoint())
	}

	// Load leaves timers and queues behind, which must end too.
	for range 50 {
		_, err := client.Put(t.Context(), "k", "v")
		Must(t, err)
	}
	for name, pid := range programs {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			awaitRest(t, pid, 60)
		})
	}
}
