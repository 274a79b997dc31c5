// Package apiserver runs a real Kubernetes API server on three members of ours, through what happens to them in production. The
// program is the one that KUBE_APISERVER names, or that is on the PATH.
package apiserver

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

const (
	token = "administrator"
	// startLimit is how long an API server may take on a busy machine.
	startLimit = 2 * time.Minute
	quota      = 48 << 20
)

// kubernetes is an API server as its clients see it.
type kubernetes struct {
	url    string
	client *http.Client
}

// start runs an API server on the members. The flags come last.
func start(t *testing.T, members []*Server, flags ...string) *kubernetes {
	t.Helper()
	program := os.Getenv("KUBE_APISERVER")
	if program == "" {
		program = "kube-apiserver"
	}
	folder := t.TempDir()
	file := func(name string, content []byte) string {
		path := filepath.Join(folder, name)
		Must(t, os.WriteFile(path, content, 0o600))
		return path
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	Must(t, err)
	der, err := x509.MarshalECPrivateKey(key)
	Must(t, err)
	accounts := file("accounts.key", pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}))
	var endpoints []string
	for _, member := range members {
		endpoints = append(endpoints, member.ClientURL)
	}
	address := Address(t)
	host, port, err := net.SplitHostPort(address)
	Must(t, err)
	line := []string{program, "--etcd-servers", strings.Join(endpoints, ","), "--etcd-compaction-interval=3s",
		"--bind-address", host, "--secure-port", port, "--cert-dir", folder, "--endpoint-reconciler-type=none",
		"--token-auth-file", file("tokens.csv", []byte(token+",admin,1,system:masters\n")), "--authorization-mode=RBAC",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file", accounts,
		"--service-account-signing-key-file", accounts, "--disable-admission-plugins=ServiceAccount", "--service-cluster-ip-range=10.0.0.0/24"}
	Beside(t, append(line, flags...)...)
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	k := &kubernetes{"https://" + address, &http.Client{Transport: transport, Timeout: 30 * time.Second}}
	Eventually(t, startLimit, "the API server", func() error { return k.ask("GET", "/readyz", nil, nil) })
	return k
}

// ask sends an object, and reads the answer into another one.
func (k *kubernetes) ask(method, path string, object, answer any) error {
	var body bytes.Buffer
	if object != nil {
		if err := json.NewEncoder(&body).Encode(object); err != nil {
			return err
		}
	}
	request, err := http.NewRequest(method, k.url+path, &body)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	reply, err := k.client.Do(request)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	switch {
	case err != nil:
		return err
	case reply.StatusCode >= 300:
		return fmt.Errorf("%s %s: %s: %.300s", method, path, reply.Status, text)
	case answer != nil:
		return json.Unmarshal(text, answer)
	}
	return nil
}

type object map[string]any

const maps = "/api/v1/namespaces/default/configmaps"

func configMap(name string, bytes int) object {
	return object{"metadata": object{"name": name}, "data": object{"value": strings.Repeat("x", bytes)}}
}

// node renews its lease as a kubelet does, and counts how often.
func node(k *kubernetes, name string, end <-chan struct{}, renewals, failures *atomic.Int64) error {
	const leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
	lease := object{}
	if err := k.ask("POST", leases, object{"metadata": object{"name": name}, "spec": object{"holderIdentity": name}}, &lease); err != nil {
		return err
	}
	go func() {
		for {
			select {
			case <-end:
				return
			case <-time.After(100 * time.Millisecond):
			}
			lease["spec"] = object{"holderIdentity": name, "renewTime": time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")}
			answer := object{}
			if err := k.ask("PUT", leases+"/"+name, lease, &answer); err != nil {
				failures.Add(1)
				// As a kubelet does, after a conflict with its own repeated request.
				k.ask("GET", leases+"/"+name, nil, &lease)
				continue
			}
			lease = answer
			renewals.Add(1)
		}
	}()
	return nil
}

// A store that is full kept nodes from renewing their leases, and the API server from compacting, which alone makes room: nodes
// counted as dead within a minute, and a human had to compact.
func TestAFullClusterKeepsItsNodesAndFreesItself(t *testing.T) {
	cluster := StartCluster(t, Programs(t).Server, 3, "--quota-backend-bytes", fmt.Sprint(quota))
	k := start(t, cluster.Members)
	Eventually(t, startLimit, "the default namespace", func() error { return k.ask("GET", "/api/v1/namespaces/default", nil, nil) })
	Eventually(t, startLimit, "the leases' namespace", func() error { return k.ask("GET", "/api/v1/namespaces/kube-node-lease", nil, nil) })
	end := make(chan struct{})
	defer close(end)
	var renewals, failures atomic.Int64
	Must(t, node(k, "node-1", end, &renewals, &failures))
	renewed := func(when string) {
		t.Helper()
		before := renewals.Load()
		Eventually(t, ReadyLimit, "renewals "+when, func() error {
			if count := renewals.Load() - before; count < 5 {
				return Wanted("%d renewals, %d failures", count, failures.Load())
			}
			return nil
		})
	}

	var refused error
	count := 0
	for ; refused == nil && count < 2*quota/900_000; count++ {
		refused = k.ask("POST", maps, configMap(fmt.Sprint("large-", count), 900_000), nil)
	}
	if refused == nil || !strings.Contains(refused.Error(), "database space exceeded") {
		t.Fatalf("after %d large objects: %v", count, refused)
	}
	renewed("while the store is full")
	if got := failures.Load(); got > 0 {
		t.Errorf("%d renewals failed", got)
	}
	Must(t, k.ask("DELETE", maps, nil, nil))
	Eventually(t, ReadyLimit, "room for a large object", func() error { return k.ask("POST", maps, configMap("again", 900_000), nil) })
	renewed("after that")

	// Then each member restarts in turn, and the API server goes on.
	for number, member := range cluster.Members {
		member.Signal(syscall.SIGTERM)
		member.AwaitExit(ReadyLimit)
		name := fmt.Sprint("without-", number)
		Eventually(t, ReadyLimit, "a write without "+name, func() error { return k.ask("POST", maps, configMap(name, 10), nil) })
		renewed("without a member")
		cluster.Start(member)
		cluster.AwaitReady()
	}
	var list struct{ Items []object }
	Must(t, k.ask("GET", maps, nil, &list))
	if len(list.Items) != 4 {
		t.Errorf("%d objects", len(list.Items))
	}
	cluster.Equal()
	restore(t, k, cluster)
	renewed("after a restore")
}

// restore takes the cluster back to a backup as the manual says. What the API server had read since must not stay in its caches.
func restore(t *testing.T, k *kubernetes, cluster *Cluster) {
	t.Helper()
	run := func(program string, words ...string) {
		t.Helper()
		if text, err := exec.Command(program, words...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", words, err, text)
		}
	}
	programs, file := Programs(t), filepath.Join(t.TempDir(), "backup.db")
	run(programs.Control, "--endpoints", cluster.Members[0].ClientURL, "snapshot", "save", file)
	Must(t, k.ask("POST", maps, configMap("too-late", 10), nil))
	Must(t, k.ask("DELETE", maps+"/again", nil, nil))
	var initial []string
	for _, member := range cluster.Members {
		member.Signal(syscall.SIGTERM)
		initial = append(initial, member.Name+"="+member.PeerURL)
	}
	for _, member := range cluster.Members {
		member.AwaitExit(ReadyLimit)
		Must(t, os.RemoveAll(member.DataDir))
		run(programs.Utility, "snapshot", "restore", file, "--data-dir", member.DataDir, "--name", member.Name,
			"--initial-cluster", strings.Join(initial, ","), "--initial-cluster-token", "tests",
			"--initial-advertise-peer-urls", member.PeerURL, "--bump-revision", "1000000000", "--mark-compacted")
	}
	cluster.StartAll()
	cluster.AwaitReady()
	// Version 0 asks for what the API server has in memory.
	for _, version := range []string{"0", ""} {
		Eventually(t, startLimit, "the objects of the backup at version "+version, func() error {
			var list struct {
				Items []struct{ Metadata struct{ Name string } }
			}
			if err := k.ask("GET", maps+"?resourceVersion="+version, nil, &list); err != nil {
				return err
			}
			if len(list.Items) != 4 || list.Items[0].Metadata.Name != "again" {
				return Wanted("%v", list.Items)
			}
			return nil
		})
	}
}
