package etcdctl

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// Every secret in these tests contains this mark.
const secretMark = "S3CR3T"

func TestNoErrorShowsASecret(t *testing.T) {
	t.Parallel()
	s, directory := Single(t, Programs(t).Server), t.TempDir()
	for name, text := range map[string]string{
		"url.yaml": "advertise-client-urls: 'http://u:aS3CR3T,bS3CR3T@127.0.0.1'\n",
		"key.yaml": "client-transport-security:\n  initial-cluster-token=S3CR3T: x\n",
	} {
		Must(t, os.WriteFile(filepath.Join(directory, name), []byte(text), 0o600))
	}

	// A tilde stands for a space within an argument.
	for _, line := range []string{
		"ctl --endpoints=LIVE --debug --user=root:S3CR3T get a",
		"ctl --endpoints=LIVE --debug --user=root --password=S3CR3T get a",
		"ctl --endpoints=LIVE --debug --auth-jwt-token=S3CR3T get a",
		"ctl --endpoints=http://u:S3CR3T@LIVE --debug endpoint status",
		"ctl --endpoints=http://u:S3CR3T@LIVE health",
		"ctl --endpoints=htp://u:aS3CR3T,bS3CR3T@LIVE get a",
		"ctl --endpoints=htp://u:aS3CR3T~bS3CR3T@LIVE get a",
		"ctl --endpoints=LIVE --user root S3CR3T get a",
		"ctl --endpoints=LIVE --password= S3CR3T get a",
		"ctl --endpoints=LIVE get a -pS3CR3T",
		"ctl --endpoints=LIVE get a -password=S3CR3T",
		"ctl --endpoints=LIVE get a --password~S3CR3T",
		"ctl --endpoints=LIVE get a --dial-timeout --user=root:S3CR3T",
		"ctl --v2 --endpoints=http://u:S3CR3T@LIVE --debug user add a:S3CR3T",
		"ctl --v2 --endpoints=http://LIVE -uroot:S3CR3T ls",
		"backup list nosuch://id:aS3CR3T/bS3CR3T@127.0.0.1?sig=S3CR3T",
		"server --check-config --initial-cluster-token= S3CR3T",
		"server --check-config --initial-cluster-token~S3CR3T",
		"server --check-config --advertise-client-urls=http://u:S3CR3T@127.0.0.1",
		"server --check-config --config-file=url.yaml",
		"server --check-config --config-file=key.yaml",
		"recover --initial-cluster-token~S3CR3T",
		"grpc-proxy start --endpoints=htp://u:S3CR3T@LIVE",
		"gateway start ---password=S3CR3T",
		"-pS3CR3T",
	} {
		process := calledAs(t, "quorate", strings.ReplaceAll(line, "LIVE", s.Endpoint()))
		for at, word := range process.Args {
			process.Args[at] = strings.ReplaceAll(word, "~", " ")
		}
		process.Dir, process.Env = directory, append(os.Environ(), "ETCDCTL_PASWORD="+secretMark, "ETCD_TOKN="+secretMark)
		if said, err := process.CombinedOutput(); len(said) == 0 || strings.Contains(string(said), secretMark) {
			t.Errorf("%s: %v\n%s", line, err, said)
		}
	}
}

func TestTheLogShowsNoSecret(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd logs its cluster token")
	}
	s := NewServer(t, Programs(t).Server, "m0", "--log-level=debug", "--warning-unary-request-duration=1ns", "--initial-cluster-token="+secretMark)
	s.AddFlags("--advertise-client-urls=http://u:" + secretMark + "@" + s.Endpoint())
	s.Environment = []string{"ETCD_DISCOVERY_PASWORD=" + secretMark}
	s.Start("", "new")
	s.AwaitReady()

	ctl := "ctl --dial-timeout=30s --endpoints=" + s.ClientURL
	says(t, ctl+" user add root:"+secretMark, 0)
	says(t, ctl+" auth enable", 0)
	says(t, ctl+" put a b --user=root:"+secretMark, 0)
	says(t, ctl+" get a --user=root:wrong"+secretMark, 2)
	says(t, ctl+" get a --auth-jwt-token="+secretMark, 1)
	s.Kill()
	s.Start("", "existing")
	s.AwaitReady()

	for line := range strings.Lines(s.LogText()) {
		if strings.Contains(line, secretMark) {
			t.Error(line)
		}
	}
}
