package kubelet

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// storageAddress is where the S3 server listens, on the workstation and in each pod.
const storageAddress = "127.0.0.1:8333"

// startObjectStore runs an S3 server with the manual's bucket, and creates the Secrets that the manual's values name.
func (c *cluster) startObjectStore() {
	c.write("s3/accounts.json", `{"identities": [{"name": "chart", "actions": ["Admin", "Read", "Write", "List"],
		"credentials": [{"accessKey": "chart", "secretKey": "secret-of-the-chart"}]}]}`)
	c.serve("weed", "weed server -dir=s3 -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.volumeSizeLimitMB=64 -volume.max=20"+
		" -s3 -s3.config=s3/accounts.json")
	c.await("", "curl -sS http://"+storageAddress+" && curl -fsS -X POST http://127.0.0.1:8888/buckets/backups/")

	c.run(`kubectl create secret generic s3 --from-literal=AWS_{ACCESS_KEY_ID=chart,SECRET_ACCESS_KEY=secret-of-the-chart} \
			--from-literal=AWS_{REGION=us-east-1,ALLOW_HTTP=true,ENDPOINT=http://%s}
		kubectl create secret generic backup-key --from-literal=key=%064d`, storageAddress, 7)

	var relays sync.WaitGroup
	ended := c.t.Context().Done()
	relays.Go(func() { c.relayIntoPods(ended) })
	c.t.Cleanup(relays.Wait)
}

// relayIntoPods offers the S3 server at the loopback address of each pod, so that no member is ever given an address elsewhere.
func (c *cluster) relayIntoPods(ended <-chan struct{}) {
	var patterns []string
	for number := 1; number <= c.nodeCount; number++ {
		pid, _ := os.ReadFile(c.path("nodes", nodeName(number), "pid"))
		patterns = append(patterns, fmt.Sprintf("/proc/%s/root/run/netns/*", pid))
	}

	listeners := map[string]net.Listener{}
	defer func() {
		for _, listener := range listeners {
			listener.Close()
		}
	}()

	pace := time.NewTicker(100 * time.Millisecond)
	defer pace.Stop()
	for {
		for _, pattern := range patterns {
			namespaces, _ := filepath.Glob(pattern)
			for _, namespace := range namespaces {
				if listeners[namespace] != nil {
					continue
				}

				// A new namespace has no loopback address for a moment, and the next round finds it again.
				if listener, err := listenIn(namespace); err == nil {
					listeners[namespace] = listener
					go forward(listener, func() string { return storageAddress })
				}
			}
		}

		select {
		case <-pace.C:
		case <-ended:
			return
		}
	}
}

func listenIn(namespace string) (listener net.Listener, err error) {
	file, err := os.Open(namespace)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	// The thread stays locked, so it exits with its goroutine and runs nothing else in that namespace.
	var thread sync.WaitGroup
	thread.Go(func() {
		runtime.LockOSThread()
		if err = unix.Setns(int(file.Fd()), unix.CLONE_NEWNET); err == nil {
			listener, err = net.Listen("tcp", storageAddress)
		}
	})
	thread.Wait()
	return listener, err
}
