package apiserver

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// stacked is an etcd as kubeadm runs it on a control plane node.
type stacked struct {
	*Server
	probes string
}

// startStacked starts a release of etcd with the flags that kubeadm gives to that release.
func startStacked(t *testing.T, binary string, authority *Authority, client Certificate) stacked {
	t.Helper()
	s := stacked{NewServer(t, binary, "node-1"), "http://" + Address(t)}
	local := Address(t)
	name := filepath.Base(binary)
	server := authority.Issue(name+"-server", For(s.Endpoint(), local))
	peer := authority.Issue(name+"-peer", For(strings.TrimPrefix(s.PeerURL, "http://")))
	s.Secure(authority.Trusting(client), "--cert-file="+server.CertFile, "--key-file="+server.KeyFile,
		"--trusted-ca-file="+authority.File, "--client-cert-auth=true")
	s.SecurePeers("--peer-cert-file="+peer.CertFile, "--peer-key-file="+peer.KeyFile,
		"--peer-trusted-ca-file="+authority.File, "--peer-client-cert-auth=true")
	s.AddFlags("--listen-client-urls=https://"+local+","+s.ClientURL, "--listen-metrics-urls="+s.probes, "--snapshot-count=10000")

	version, err := exec.Command(binary, "--version").Output()
	Must(t, err)
	if text := string(version); strings.HasPrefix(text, "etcd Version: 3.4.") || strings.HasPrefix(text, "etcd Version: 3.5.") {
		s.AddFlags("--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s")
	} else {
		s.AddFlags("--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s")
	}
	s.Start("", "new")
	return s
}

// addAPIServerFlags makes `start` run a script that adds flags.
func addAPIServerFlags(t *testing.T, flags ...string) {
	t.Helper()
	script := filepath.Join(t.TempDir(), "kube-apiserver")
	text := fmt.Sprintf("#!/bin/sh\nexec '%s' \"$@\" '%s'\n", cmp.Or(os.Getenv("KUBE_APISERVER"), "kube-apiserver"), strings.Join(flags, "' '"))
	Must(t, os.WriteFile(script, []byte(text), 0o700))
	t.Setenv("KUBE_APISERVER", script)
}

// A control plane of one node changes the image of etcd, and nothing else. One API server is enough for all releases of etcd: each
// release stores another resource, and the first also stores the rest.
func TestAControlPlaneChangesEtcdsImage(t *testing.T) {
	releases := Releases(t)
	resources := []string{"configmaps", "secrets", "serviceaccounts", "limitranges", "resourcequotas"}
	if len(releases) > len(resources) {
		t.Fatalf("%d releases need more resources than %v", len(releases), resources)
	}
	authority := NewAuthority(t, "etcd")
	client := authority.Issue("kube-apiserver-etcd-client", nil)
	var stores []stacked
	var overrides []string
	for number, binary := range releases {
		stores = append(stores, startStacked(t, binary, authority, client))
		overrides = append(overrides, "/"+resources[number]+"#"+stores[number].ClientURL)
	}
	for _, s := range stores {
		s.AwaitReady()
	}
	addAPIServerFlags(t, "--etcd-cafile="+authority.File, "--etcd-certfile="+client.CertFile, "--etcd-keyfile="+client.KeyFile,
		"--etcd-servers-overrides="+strings.Join(overrides, ","), "--etcd-compaction-interval=5m")
	k := start(t, []*Server{stores[0].Server})
	Eventually(t, startLimit, "the default namespace", func() error { return k.ask("GET", "/api/v1/namespaces/default", nil, nil) })

	for number, s := range stores {
		t.Run(filepath.Base(releases[number]), func(t *testing.T) {
			t.Parallel()
			resource := resources[number]
			path := "/api/v1/namespaces/default/" + resource
			create := func(name string, answer any) error {
				return k.ask("POST", path, object{"metadata": object{"name": name}}, answer)
			}
			expect := k.watchAdditions(t, path)
			before := map[string]object{}
			for count := range 10 {
				name, made := fmt.Sprint("before-", count), object{}
				Must(t, create(name, &made))
				expect(name)
				before[name] = made
			}
			listed := k.lists(t, resource)

			s.Signal(syscall.SIGTERM)
			s.AwaitExit(ReadyLimit)
			s.Install(Programs(t).Server)
			s.Start("", "new")
			Eventually(t, ReadyLimit, "the start on etcd's folder", s.Healthy)
			for _, probe := range []string{"/livez", "/readyz"} {
				if code, text := Page(t, s.probes+probe); code != http.StatusOK {
					t.Errorf("%s: %d %s", probe, code, text)
				}
			}

			// An object includes its resource version.
			for name, want := range before {
				var got object
				Eventually(t, startLimit, "a read through the API server", func() error { return k.ask("GET", path+"/"+name, nil, &got) })
				if !reflect.DeepEqual(got, want) {
					t.Errorf("%v, before the move %v", got, want)
				}
			}
			Must(t, create("after", nil))
			expect("after")
			Must(t, k.ask("PUT", path+"/before-0", before["before-0"], nil))
			if again := k.lists(t, resource); again != listed {
				t.Errorf("the API server had to list them again: %s, before %s", again, listed)
			}
			stored, err := Client(t, s.Server).Get(t.Context(), "/registry/"+resource+"/default/after")
			Must(t, err)
			if stored.Count != 1 {
				t.Errorf("the API server keeps its %s elsewhere", resource)
			}
		})
	}
}
