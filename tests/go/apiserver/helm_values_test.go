package apiserver

import (
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

func TestTheChartTellsReadReplicasFromVoters(t *testing.T) {
	said, err := exec.Command("helm", "template", release, chart, "--set=monitoring.enabled=true,readReplicas.count=1",
		"--set=nodeSelector.pool=voters,readReplicas.nodeSelector.zone=far,"+withoutUsers).Output()
	Must(t, err)

	// The first selector of an object chooses its pods.
	block := regexp.MustCompile(`(?m)^ +(?:selector|matchLabels):\n((?: +app\.kubernetes\.io/.*\n)+)`)
	header := regexp.MustCompile(`(?m)^kind: (\w+)\nmetadata:\n  name: (.*)`)
	component := regexp.MustCompile(`component: (\w+)`)
	selected := map[string]string{}
	for _, document := range strings.Split(string(said), "\n---\n") {
		if selector := block.FindStringSubmatch(document); selector != nil {
			name := strings.Join(header.FindStringSubmatch(document)[1:], " ")
			selected[name] = "all"
			if found := component.FindStringSubmatch(selector[1]); found != nil {
				selected[name] = found[1]
			}
		}
	}
	wanted := map[string]string{
		"StatefulSet quorate": "member", "Service quorate": "member", "PodDisruptionBudget quorate": "member",
		"StatefulSet quorate-replica": "replica", "Service quorate-replicas": "replica", "PodDisruptionBudget quorate-replicas": "replica",
		"Service quorate-peers": "all", "PodMonitor quorate": "all",
	}
	if !reflect.DeepEqual(selected, wanted) {
		t.Errorf("the objects select %v", selected)
	}
	for _, nodes := range []string{`{"pool":"voters"}`, `{"zone":"far"}`} {
		if strings.Count(string(said), "nodeSelector: "+nodes) != 1 {
			t.Errorf("not exactly one StatefulSet runs on the nodes %s", nodes)
		}
	}
}

func TestTheChartsMonitorsWatchTheirOwnRelease(t *testing.T) {
	said, err := exec.Command("helm", "template", "a", chart, "--set=monitoring.enabled=true,"+withoutUsers,
		"--show-only=templates/monitoring.yaml").Output()
	Must(t, err)
	text, job := string(said), "quorate/default/a-quorate"
	if !strings.Contains(text, "replacement: "+job) || !strings.Contains(text, `job="`+job+`"`) || strings.Contains(text, `job=~"quorate`) {
		t.Errorf("%s", text)
	}
}

func render(chart string, flags ...string) (string, error) {
	said, err := exec.Command("helm", append([]string{"template", "a", chart}, flags...)...).CombinedOutput()
	return string(said), err
}

// ownPeerSecret spares a rendering the keys of a certificate, which take most of its time.
const ownPeerSecret = "--set=peerTls.secretName=peers"

func TestTheChartRefusesWrongValues(t *testing.T) {
	for _, wrong := range []string{"replicas=0", "auth.enabled=true", "auth.users.web.read={a}", "tls.requireClientCertificates=true",
		"image.tag=20261231235959123", "userId=0", "auth.enabled=true,auth.secretName=s,auth.users.web.read={a/*}"} {
		if _, err := render(chart, ownPeerSecret, "--set="+withoutUsers, "--set="+wrong); err == nil {
			t.Errorf("%s is accepted", wrong)
		}
	}

	// The schema reports all mistakes at once.
	said, _ := render(chart, "--set=tls.enable=true,replicaCount=5,readReplicas.count=-1,quotaBytes=8Gi,storage.size=10GB",
		"--set=auth.users.web.readWrite={a},resources.limit.memory=1Gi,backup=s3://bucket", "--set-string=monitoring.enabled=false",
		"--set=resources.requests.memory=6GB")
	for _, name := range []string{`enable\b`, "replicaCount", "count", "quotaBytes", "size", "readWrite", `limit\b`, "backup", "monitoring", "requests"} {
		if !regexp.MustCompile(name).MatchString(said) {
			t.Errorf("the error does not name %s: %s", name, said)
		}
	}
}

func TestAllPodsOfTheChartFitTheirPlatform(t *testing.T) {
	const values = "--set=auth.enabled=true,auth.secretName=s,serviceAccountName=mine,readReplicas.count=1"
	for flag, user := range map[string]string{"--set=userId=": "65532", "--set=userId=1000700000": "1000700000",
		"--set=userId=platform": "", "--api-versions=security.openshift.io/v1": ""} {
		said, err := render(chart, ownPeerSecret, values, "--api-versions=batch/v1/Job", flag)
		pods := strings.Count(said, "runAsNonRoot: true")
		if err != nil || pods != 4 || strings.Count(said, `serviceAccountName: "mine"`) != pods {
			t.Fatalf("%s: %v: %s", flag, err, said)
		}
		for _, field := range []string{"runAsUser: ", "runAsGroup: ", "fsGroup: "} {
			if found := strings.Count(said, field+user); user == "" && found != 0 || user != "" && found != pods {
				t.Errorf("%s gives %d of %d pods %s%s", flag, found, pods, field, user)
			}
		}
	}
}

func TestOneAmountForTheJobsKeepsTheOthers(t *testing.T) {
	said, err := render(chart, ownPeerSecret, "--set=auth.enabled=true,auth.secretName=s,jobResources.limits.memory=512Mi")
	if err != nil || !strings.Contains(said, `{"limits":{"cpu":"500m","memory":"512Mi"},"requests":{"cpu":"100m","memory":"64Mi"}}`) {
		t.Fatalf("%v: %s", err, said)
	}
}

// The API server refuses a pod that lacks an amount which a quota counts.
func underAQuota(t *testing.T, i *installation) {
	hard := object{"requests.cpu": "100", "requests.memory": "1Ti", "limits.cpu": "100", "limits.memory": "1Ti"}
	used := object{"requests.cpu": "0", "requests.memory": "0", "limits.cpu": "0", "limits.memory": "0"}
	Must(t, i.k.ask("POST", i.path("resourcequotas"), object{"metadata": object{"name": "all"}, "spec": object{"hard": hard}}, nil))
	// The controller that would count the use does not run here.
	Must(t, i.k.ask("PUT", i.path("resourcequotas")+"/all/status",
		object{"metadata": object{"name": "all"}, "status": object{"hard": hard, "used": used}}, nil))

	if said, err := i.helm("--set=replicas=1,resources.limits.cpu=2,auth.enabled=true,auth.secretName=passwords"); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
}

// A rendering cannot see where the data is, so a confirmation is valid for one directory.
func TestARenderingConfirmsItsDataDirectory(t *testing.T) {
	said, err := render(chart, ownPeerSecret, "--set=storage.folder=first,"+withoutUsers)
	confirmation := regexp.MustCompile(`confirmRevision=\S+`).FindString(said)
	if err == nil || confirmation == "" {
		t.Fatalf("%v: %s", err, said)
	}
	for folder, isAccepted := range map[string]bool{"first": true, "second": false} {
		if said, err := render(chart, ownPeerSecret, "--set=storage.folder="+folder+","+withoutUsers+","+confirmation); (err == nil) != isAccepted {
			t.Errorf("%s: %v: %s", folder, err, said)
		}
	}
}

// Helm reads the numbers of a file as floats, as it does those of --reuse-values.
func TestTheChartKeepsTheDigitsOfNumbers(t *testing.T) {
	file := filepath.Join(t.TempDir(), "numbers.yaml")
	Must(t, os.WriteFile(file, []byte(`{image: {tag: 20261231}, storage: {folder: 20261231, className: 20261231}, stopped: 1,
compactionRetention: 20261231, extraArgs: [--snapshot-count, 20261231], backup: {url: 20261231, keySecret: 20261231},
tls: {enabled: 1, secretName: 20261231}, auth: {enabled: true, secretName: 20261231}, readReplicas: {count: 1}}`), 0o600))

	said, err := render(chart, ownPeerSecret, "--values", file)
	if err != nil || strings.Contains(said, "e+07") || strings.Contains(said, "%!") {
		t.Fatalf("%v: %s", err, said)
	}
	for _, text := range []string{`"quorate:20261231"`, "--data-dir=/data/20261231", `- "20261231"`, "  replicas: 0", "https://0.0.0.0:2379"} {
		if strings.Count(said, text) != 2 {
			t.Errorf("not both StatefulSets have %s", text)
		}
	}
}

// Values that worked with 0.4.0 still render, alone and below a parent chart.
func TestTheChartTakesTheValuesOfTheLastRelease(t *testing.T) {
	const loose = `
x-pool: &pool {pool: stores}
nodeSelector: *pool
replicas: "5"
quotaBytes: "8589934592"
compactionRetention: 0
image: {tag: 1.5, pullSecrets: null}
storage: {size: 1e10, className: null}
readReplicas: null
resources: null
auth: {enabled: true, secretName: passwords, users: {web: null, job: {write: [""]}}}
`
	folder, released := t.TempDir(), releasedChart(t, firstCommit)
	write := func(name, text string) string {
		Must(t, os.WriteFile(filepath.Join(folder, name), []byte(text), 0o600))
		return filepath.Join(folder, name)
	}
	renders := func(chart string, flags ...string) {
		t.Helper()
		if said, err := render(chart, flags...); err != nil || !strings.Contains(said, "replicas: 5") {
			t.Errorf("%s %v: %v: %s", chart, flags, err, said)
		}
	}

	renders(chart, ownPeerSecret, "--set=replicas=5", "--values", filepath.Join(released, "values.yaml"))
	for _, each := range []string{released, chart} {
		renders(each, ownPeerSecret, "--values", write("loose.yaml", loose))
	}

	whole, err := filepath.Abs(chart)
	Must(t, err)
	Must(t, os.Mkdir(filepath.Join(folder, "charts"), 0o700))
	Must(t, os.Symlink(whole, filepath.Join(folder, "charts/quorate")))
	write("Chart.yaml", "{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: quorate, version: '*', condition: quorate.enabled}]}")
	write("values.yaml", "global: {region: north}\nquorate:\n  enabled: true"+strings.ReplaceAll(loose, "\n", "\n  "))
	renders(folder)
}
