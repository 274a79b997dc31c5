package conformance

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// profileNames waits until Go's own tool finds a function in a profile.
func profileNames(t *testing.T, url, kind, function string) {
	t.Helper()
	// Go compiles the tool at its first use, which must not use up the wait for samples.
	Must(t, exec.CommandContext(t.Context(), "go", "tool", "-n", "pprof").Run())

	Eventually(t, 4*ReadyLimit, url, func() error {
		command := exec.CommandContext(t.Context(), "go", "tool", "pprof", "-traces", url)
		command.Env = append(os.Environ(), "PPROF_TMPDIR="+t.TempDir())
		text, err := command.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", url, err, text)
		}
		if !strings.Contains(string(text), "Type: "+kind) || !strings.Contains(string(text), function) {
			return Wanted("%s and %s in\n%.2000s", kind, function, text)
		}
		return nil
	})
}

// codeOf is a part of the names of a server's functions.
func codeOf(t *testing.T, binary string) string {
	if IsQuorate(t, binary) {
		return "quorate_"
	}
	return "go.etcd.io/"
}

// keepWriting puts values until the test ends.
func keepWriting(t *testing.T, s *Server) {
	client := Client(t, s)
	go func() {
		for number := 0; t.Context().Err() == nil; number++ {
			client.Put(t.Context(), fmt.Sprintf("%02000d", number), "v")
		}
	}()
}

// keepCollecting makes etcd collect its garbage until the test ends. Go's heap profile changes
// only at a collection, so the profile of a second without one is empty.
func keepCollecting(t *testing.T, s *Server) {
	request, err := http.NewRequestWithContext(t.Context(), "GET", s.ClientURL+"/debug/pprof/heap?gc=1", nil)
	Must(t, err)
	go func() {
		for ticks := time.Tick(300 * time.Millisecond); t.Context().Err() == nil; <-ticks {
			if response, err := http.DefaultClient.Do(request); err == nil {
				response.Body.Close()
			}
		}
	}()
}

func TestProfilesAreReadByPprof(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		member, proxy := Single(t, binary, "--enable-pprof"), NewServer(t, binary, "proxy")
		Beside(t, binary, "grpc-proxy", "start", "--enable-pprof", "--listen-addr", proxy.Endpoint(),
			"--advertise-client-url", proxy.Endpoint(), "--endpoints", member.ClientURL, "--data-dir", t.TempDir())
		Eventually(t, ReadyLimit, "the proxy", proxy.Healthy)
		keepWriting(t, proxy)
		if !IsQuorate(t, binary) {
			keepCollecting(t, member)
		}

		for page, kind := range map[string]string{"profile?seconds=1": "cpu", "heap?gc=1": "inuse_space", "heap?seconds=1": "inuse_space", "allocs": "alloc_space"} {
			profileNames(t, member.ClientURL+"/debug/pprof/"+page, kind, codeOf(t, binary))
		}
		profileNames(t, proxy.ClientURL+"/debug/pprof/profile?seconds=1", "cpu", codeOf(t, binary))
	})
}

func TestProfilesThatAreRefused(t *testing.T) {
	t.Parallel()
	NewPair(t).Both(t, func(t *testing.T, s *Side) { page(t, s, "GET", "/debug/pprof/heap", "") })
	NewPair(t, "--enable-pprof").Both(t, func(t *testing.T, s *Side) {
		for _, name := range []string{"nonsense", "heap?seconds=x", "heap?seconds=-1", "allocs?seconds=0"} {
			page(t, s, "GET", "/debug/pprof/"+name, "")
		}
		// Of two long profiles, only the refused one is answered.
		ctx, hangUp := context.WithTimeout(t.Context(), time.Minute)
		defer hangUp()
		answered := make(chan error, 2)
		for range 2 {
			request, err := http.NewRequestWithContext(ctx, "GET", s.Server.ClientURL+"/debug/pprof/profile?seconds=600", nil)
			Must(t, err)
			go func() { answered <- only(http.DefaultClient.Do(request)) }()
		}
		Must(t, <-answered)
		page(t, s, "GET", "/debug/pprof/profile?seconds=1", "")
		hangUp()
		Eventually(t, ReadyLimit, "a profile after the other client hung up", func() error {
			if code, _, text := ask(t, s, "GET", "/debug/pprof/profile?seconds=1", ""); code != http.StatusOK {
				return Wanted("%d %s", code, text)
			}
			return nil
		})
	})
}

// The pages for whoever looks into a server: figures as JSON, and with --log-level=debug the latest calls, of which none
// shows a password.
func TestDebugPages(t *testing.T) {
	t.Parallel()
	const secret = "open-sesame"
	pair := NewPair(t, "--log-level=debug", "--bcrypt-cost=4")
	pair.Both(t, func(t *testing.T, s *Side) {
		Do(s, s.Auth.UserAdd, &pb.AuthUserAddRequest{Name: "u", Password: secret})
		Do(s, s.Auth.UserChangePassword, &pb.AuthUserChangePasswordRequest{Name: "u", Password: secret})
		page(t, s, "POST", "/v3/auth/user/changepw", `{"name":"u","password":"`+secret+`"}`)
		for _, path := range []string{"/debug/vars", "/debug/requests", "/debug/requests?fam=grpc.Recv.Auth&b=0&exp=1", "/debug/events"} {
			code, headers, text := ask(t, s, "GET", path, "")
			s.Note(path, fmt.Sprint(code, headers.Get("Content-Type"), strings.Contains(text, secret), strings.HasPrefix(text, "{\n")))
		}
		s.Note("the log", fmt.Sprint(strings.Contains(s.Server.LogText(), secret)))
	})
}
