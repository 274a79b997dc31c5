// Package pointintime backs clusters up continuously to a real S3 server behind a faulty network, and restores them to earlier
// points in time. The server is SeaweedFS (`weed`), which has to be on the PATH.
package pointintime

import (
	"fmt"
	"io"
	"math/rand"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// storage is an S3 server behind a network that does what it is told.
type storage struct {
	// url is where the members write to.
	url string
	// environment has what the members need to get there.
	environment []string
	fault       atomic.Int32
	// struck counts requests that a fault changed.
	struck atomic.Int64
}

// What happens to requests.
const (
	well     int32 = iota
	late           // The answer takes a second.
	refusing       // 500 and 503, and nothing happens.
	deaf           // It happens, but the answer gets lost.
	cut            // The connection ends in the middle of the request or of the answer.
	down           // Nobody is there.
)

const (
	bucket     = "backups"
	startLimit = time.Minute
)

// startStorage runs a server with one empty bucket.
func startStorage(t *testing.T) *storage {
	t.Helper()
	folder := t.TempDir()
	accounts := filepath.Join(folder, "accounts.json")
	Must(t, os.WriteFile(accounts, []byte(`{"identities": [{"name": "members", "credentials": [{"accessKey": "members",
		"secretKey": "a-long-secret"}], "actions": ["Admin", "Read", "Write", "List"]}]}`), 0o600))
	// All ports at one address, which nobody else uses.
	host, _, err := net.SplitHostPort(Address(t))
	Must(t, err)
	port := 20000 + rand.Intn(20000)
	arguments := []string{"weed", "server", "-dir", folder, "-ip", host, "-ip.bind", host, "-volume.max=20", "-master.volumeSizeLimitMB=64",
		"-s3", "-s3.config", accounts}
	for number, part := range []string{"master.port", "volume.port", "filer.port", "s3.port"} {
		arguments = append(arguments, fmt.Sprintf("-%s=%d", part, port+number), fmt.Sprintf("-%s.grpc=%d", part, port+10+number))
	}
	Beside(t, arguments...)
	Eventually(t, startLimit, "a bucket", func() error {
		reply, err := http.Post(fmt.Sprintf("http://%s:%d/buckets/%s/", host, port+2, bucket), "", nil)
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		if reply.StatusCode >= 300 {
			return Wanted("%s", reply.Status)
		}
		return nil
	})
	s := &storage{url: "s3://" + bucket + "/prod"}
	server := &url.URL{Scheme: "http", Host: fmt.Sprintf("%s:%d", host, port+3)}
	forward := &httputil.ReverseProxy{
		// The signature covers the name that the client asked for, so it stays.
		Rewrite: func(request *httputil.ProxyRequest) {
			request.Out.URL.Scheme, request.Out.URL.Host = server.Scheme, server.Host
		},
		ModifyResponse: s.answer,
		ErrorHandler:   func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	listener, err := net.Listen("tcp", Address(t))
	Must(t, err)
	network := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) { s.serve(w, request, forward) })}
	go network.Serve(listener)
	t.Cleanup(func() { network.Close() })
	s.environment = []string{"AWS_ACCESS_KEY_ID=members", "AWS_SECRET_ACCESS_KEY=a-long-secret", "AWS_REGION=us-east-1",
		"AWS_ALLOW_HTTP=true", "AWS_ENDPOINT=http://" + listener.Addr().String()}
	Eventually(t, startLimit, "the S3 service", func() error {
		reply, err := http.Get(server.String() + "/")
		if err == nil {
			reply.Body.Close()
		}
		return err
	})
	return s
}

// serve lets a request come to what the fault of the moment makes of it.
func (s *storage) serve(w http.ResponseWriter, request *http.Request, forward http.Handler) {
	fault := s.fault.Load()
	if fault != well {
		s.struck.Add(1)
	}
	switch fault {
	case late:
		time.Sleep(time.Second)
	case refusing:
		http.Error(w, "not now", []int{http.StatusInternalServerError, http.StatusServiceUnavailable}[rand.Intn(2)])
		return
	case down:
		panic(http.ErrAbortHandler)
	case cut:
		if request.Method == http.MethodPut {
			io.CopyN(io.Discard, request.Body, request.ContentLength/2)
			panic(http.ErrAbortHandler)
		}
	}
	forward.ServeHTTP(w, request)
}

// answer changes what comes back.
func (s *storage) answer(reply *http.Response) error {
	switch s.fault.Load() {
	case deaf:
		return fmt.Errorf("lost")
	case cut:
		if reply.ContentLength > 1 {
			reply.Body = io.NopCloser(io.LimitReader(reply.Body, reply.ContentLength/2))
		}
	}
	return nil
}
