package apiserver

import (
	"bytes"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

func (i *installation) certificates() []map[string]string {
	return []map[string]string{i.data("secrets", release+"-tls"), i.data("secrets", release+"-peer-tls")}
}

// The CAs last as long as the data, also those of a release of chart 0.7.0.
func keptCAs(t *testing.T, i *installation) {
	const values = "stopped=true,tls.enabled=true"
	i.chart = releasedChart(t, lastCommit)
	i.set(values)
	before := i.certificates()

	i.chart = chart
	i.set("monitoring.labels.a=b")
	i.uninstall()
	i.set(values)
	if !reflect.DeepEqual(i.certificates(), before) {
		t.Error("the new installation has other CAs")
	}
}

// A Secret that the operator has created again lacks the chart's annotations, but Helm still counts it as part of the release.
func recreatedCertificates(t *testing.T, i *installation) {
	i.chart = releasedChart(t, lastCommit)
	i.set("stopped=true,tls.enabled=true")

	// The first upgrade follows a revision that generates the Secrets, and the second one a revision that names them.
	i.chart = chart
	for _, content := range []string{"first", "second"} {
		for _, name := range []string{release + "-tls", release + "-peer-tls"} {
			i.delete("secrets/" + name)
			i.secret(name, object{"ca.crt": content, "tls.crt": content, "tls.key": content})
		}
		before := i.certificates()
		i.set("tls.secretName=quorate-tls,peerTls.secretName=quorate-peer-tls")
		if !reflect.DeepEqual(i.certificates(), before) {
			t.Errorf("the %s upgrade has changed the certificates", content)
		}
	}
}

// A tool that only renders the chart installs CAs, but never replaces them.
func renderedCAs(t *testing.T, i *installation) {
	apply := func(chart, settings string) (string, error) {
		t.Helper()
		manifest, err := i.helmCommand("template", release, chart, "--set=stopped=true,tls.enabled=true,"+withoutUsers+","+settings).Output()
		Must(t, err)
		kubectl := exec.Command("kubectl", "apply", "--validate=false", "--namespace", i.namespace, "--filename=-")
		kubectl.Env, kubectl.Stdin = append(os.Environ(), "HOME="+i.folder, "KUBECONFIG="+i.kubeconfig), bytes.NewReader(manifest)
		said, err := kubectl.CombinedOutput()
		return string(said), err
	}

	for _, first := range []string{releasedChart(t, lastCommit), chart} {
		if said, err := apply(first, "replicas=3"); err != nil {
			t.Fatalf("%v: %s", err, said)
		}
		before := i.certificates()
		if said, err := apply(chart, "replicas=3"); err == nil || strings.Count(said, "field is immutable") < 2 {
			t.Errorf("the second rendering: %v: %s", err, said)
		}
		if said, err := apply(chart, "tls.secretName=quorate-tls,peerTls.secretName=quorate-peer-tls"); err != nil {
			t.Errorf("a rendering that names the Secrets: %v: %s", err, said)
		}
		if !reflect.DeepEqual(i.certificates(), before) {
			t.Errorf("a rendering has replaced the CAs of %s", first)
		}
		i.delete("secrets/" + release + "-tls")
		i.delete("secrets/" + release + "-peer-tls")
	}
}
