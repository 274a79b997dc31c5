package apiserver

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// isolated tells whether the test has a network of its own, as the page's fixed ports require. If not, it runs the test again in
// one, where the end of the test also ends all that the page has started.
func isolated(t *testing.T) bool {
	if os.Getenv("ISOLATED_TEST") != "" {
		return true
	}
	command := exec.Command("unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c",
		`ip link set lo up && ip address add 192.0.2.1/32 dev lo && "$@"`, "sh", os.Args[0], "-test.v", "-test.timeout=8m", "-test.run=^"+t.Name()+"$")
	command.Env = append(os.Environ(), "ISOLATED_TEST=1", "PATH="+os.Getenv("PATH")+":/usr/sbin")
	output, err := command.CombinedOutput()
	t.Logf("%s", output)
	Must(t, err)
	return false
}

// platform is the directory in which docs/tenants.md is typed.
type platform struct {
	t      *testing.T
	folder string
	blocks []string
}

func (p *platform) run(script string) string {
	p.t.Helper()
	command := exec.Command("bash", "-ec", script)
	command.Dir, command.Env = p.folder, append(os.Environ(), "PATH="+p.folder+":"+os.Getenv("PATH"))
	output, err := command.CombinedOutput()
	if err != nil {
		p.t.Fatalf("%s\n%v: %s", script, err, output)
	}
	return string(output)
}

// followTenantsPage runs the page up to its two API servers. `prelude` may redefine its commands.
func followTenantsPage(t *testing.T, prelude string) (p *platform, a, b *kubernetes) {
	page, err := os.ReadFile("../../../docs/tenants.md")
	Must(t, err)
	p = &platform{t: t, folder: t.TempDir()}
	for _, match := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		p.blocks = append(p.blocks, match[1])
	}
	if len(p.blocks) != 4 {
		t.Fatalf("the page has %d blocks of commands", len(p.blocks))
	}
	Must(t, os.Symlink(Programs(t).Server, filepath.Join(p.folder, "quorate")))
	p.run(prelude + p.blocks[0] + p.blocks[1])

	server := func(tenant string) *kubernetes {
		flags := strings.Fields(p.run(". prod/env\n" + p.blocks[2] + "storage_flags " + tenant))
		// As in production, the API server holds a key with a lease. For that it needs an address outside 127.0.0.0/8.
		k := start(t, nil, append(flags, "--endpoint-reconciler-type=lease", "--advertise-address=192.0.2.1")...)
		for _, namespace := range []string{"default", "kube-node-lease"} {
			Eventually(t, startLimit, namespace, func() error { return k.ask("GET", "/api/v1/namespaces/"+namespace, nil, nil) })
		}
		return k
	}
	return p, server("a"), server("b")
}

// quietly creates, reads and deletes an object again and again while `work` runs. It returns the calls that failed.
func quietly(t *testing.T, k *kubernetes, work func()) (failed []error) {
	var times []time.Duration
	var calls sync.WaitGroup
	end := make(chan struct{})
	call := func(method, path string, body any) {
		began := time.Now()
		if err := k.ask(method, path, body, nil); err != nil {
			failed = append(failed, err)
		}
		times = append(times, time.Since(began))
	}
	calls.Go(func() {
		for {
			call("POST", maps, configMap("quiet", 2000))
			call("GET", maps+"/quiet", nil)
			call("DELETE", maps+"/quiet", nil)
			select {
			case <-end:
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
	})
	func() {
		defer calls.Wait()
		defer close(end)
		work()
	}()
	slices.Sort(times)
	t.Logf("the quiet tenant: %d calls, %d failed, median %v, p99 %v", len(times), len(failed), times[len(times)/2], times[len(times)*99/100])
	return failed
}

const floodedMaps = "/api/v1/namespaces/flood/configmaps"

// flood writes three times the cluster's quota as history, and then twice the tenant's quota as objects. It returns the first
// error of each part.
func flood(t *testing.T, k *kubernetes) (rewriting, filling error) {
	Must(t, k.ask("POST", "/api/v1/namespaces", object{"metadata": object{"name": "flood"}}, nil))
	Must(t, k.ask("POST", floodedMaps, configMap("busy", 1), nil))
	for number := range 480 {
		if err := k.ask("PUT", floodedMaps+"/busy", configMap("busy", 200_000+number), nil); rewriting == nil {
			rewriting = err
		}
	}
	for number := range 40 {
		if err := k.ask("POST", floodedMaps, configMap(fmt.Sprint("large-", number), 200_000), nil); filling == nil {
			filling = err
		}
	}
	return rewriting, filling
}

// measureOnEtcd runs the same flood on etcd, which has no quota for a prefix, and only logs the figures.
func measureOnEtcd(t *testing.T) {
	_, a, b := followTenantsPage(t, fmt.Sprintf(`quorate() {
		case "$1 $2" in
		"server "*) sed -i '/^enable-v2/d; s/state: auto/state: new/' quorate.yaml; %q "${@:2}" ;;
		"ctl limit") ;;
		*) command quorate "$@" ;;
		esac
	}
	`, Programs(t).Peer))
	quietly(t, b, func() { t.Log(flood(t, a)) })
}

// This logs the quiet tenant's p99. With TENANTS_ON_ETCD=1, it logs etcd's instead.
func TestOneTenantCannotStopAnother(t *testing.T) {
	if !isolated(t) {
		return
	}
	if os.Getenv("TENANTS_ON_ETCD") != "" {
		measureOnEtcd(t)
		return
	}
	p, a, b := followTenantsPage(t, "")
	failed := quietly(t, b, func() {
		rewriting, filling := flood(t, a)
		if rewriting != nil || filling == nil || !strings.Contains(filling.Error(), "an operator has limited") {
			t.Errorf("the rewrites fail with %v, and the new objects with %v", rewriting, filling)
		}
	})
	if len(failed) > 0 {
		t.Errorf("%d calls of the other tenant failed, first %v", len(failed), failed[0])
	}
	p.run("grep -q 'compacted early' prod/m1/member.log")

	if listed := p.run(". prod/env\n" + p.blocks[3]); !strings.Contains(listed, "/tenants/a/") || strings.Contains(listed, "/tenants/b/") {
		t.Errorf("the tenant sees:\n%s", listed)
	}
	p.run(". prod/env; ETCDCTL_CERT=prod/a/client.crt ETCDCTL_KEY=prod/a/client.key quorate ctl get /tenants/b/ --prefix 2>&1 | grep 'permission denied'")

	// Far above its quota, the tenant keeps its node, and frees the space by deleting a namespace.
	var renewals, failures atomic.Int64
	end := make(chan struct{})
	defer close(end)
	Must(t, node(a, "node-1", end, &renewals, &failures))
	p.run(". prod/env; quorate ctl limit set prefix:/tenants/a/ --bytes=100kB")
	Must(t, a.ask("PATCH", floodedMaps+"/busy", object{"metadata": object{"finalizers": []string{"example.com/hold"}}}, nil))
	Must(t, a.ask("DELETE", "/api/v1/namespaces/flood", nil, nil))
	config := filepath.Join(p.folder, "kubeconfig")
	Must(t, os.WriteFile(config, fmt.Appendf(nil, `{"current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
		"clusters": [{"name": "a", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
		"users": [{"name": "a", "user": {"token": %q}}]}`, a.url, token), 0o600))
	Beside(t, "kube-controller-manager", "--kubeconfig", config, "--controllers=namespace", "--leader-elect=false", "--secure-port=0")
	Eventually(t, startLimit, "the conditions of the namespace", func() error {
		var namespace struct{ Status struct{ Conditions []object } }
		if err := a.ask("GET", "/api/v1/namespaces/flood", nil, &namespace); err != nil || len(namespace.Status.Conditions) == 0 {
			return Wanted("conditions, %v", err)
		}
		return nil
	})
	Must(t, a.ask("PATCH", floodedMaps+"/busy", object{"metadata": object{"finalizers": nil}}, nil))
	Eventually(t, startLimit, "the end of the namespace", func() error {
		if err := a.ask("GET", "/api/v1/namespaces/flood", nil, nil); err == nil || !strings.Contains(err.Error(), "404") {
			return Wanted("no namespace, %v", err)
		}
		return nil
	})
	if renewals.Load() == 0 || failures.Load() > 0 {
		t.Errorf("%d renewals, and %d that failed", renewals.Load(), failures.Load())
	}
}
