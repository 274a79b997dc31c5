package tls

import (
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

func TestACheckOfTheConfigurationWritesNothing(t *testing.T) {
	onlyOnQuorate(t)
	d := directory{t, t.TempDir()}
	running := StartCluster(t, Programs(t).Server, 1).Members[0]
	secure := "https://" + running.Endpoint()

	for flags, wanted := range map[string]string{
		"--listen-peer-urls=" + running.PeerURL:                                            "is valid",
		"--auto-tls --advertise-client-urls=" + secure + " --listen-client-urls=" + secure: "is valid",
		"--peer-auto-tls --log-outputs=DIR/log --quorate-audit-log=DIR/audit":              "is valid",
		"--election-timeout=7":              "Error: --election-timeout",
		"--quorate-backup-key-file=DIR/key": "Error: cannot read",
		"--quorate-replica":                 "Error: --quorate-replica needs",
		"--log-outputs=DIR/missing/log":     "Error: --log-outputs",
		"--listen-peer-urls=https://localhost:1 --peer-cert-file=DIR/a --peer-key-file=DIR/b": "Error: peer TLS",
		"--config-file=DIR/missing":                 "Error: open",
		"--quorate-backup-to=s4://a/b":              "Error: --quorate-backup-to",
		"--listen-metrics-urls=http://0.0.0.0:2380": "both want the port 2380",
	} {
		line := strings.ReplaceAll("server --check-config --data-dir=DIR/data "+flags, "DIR", d.path)
		said, err := quorate(t, strings.Fields(line)...)
		if !strings.Contains(said, wanted) || (err == nil) != (wanted == "is valid") {
			t.Errorf("%s: %v: %s", flags, err, said)
		}
	}
	if written := d.shell("ls -A"); written != "" {
		t.Errorf("the checks have written %s", written)
	}
}

func TestACheckOfTheConfigurationVerifiesCertificates(t *testing.T) {
	onlyOnQuorate(t)
	const peer, client = "peer port would be rejected: ", "client port would be rejected: "
	const sign = `sign() {
		openssl req -new -key $1.key -subj /CN=m1 |
			openssl x509 -req -CA ../$2.crt -CAkey ../$2.key -days ${4:-1} -extfile <(printf "subjectAltName=IP:127.0.0.2\nextendedKeyUsage=$3") -out $1.crt
	}
	set_peer() { sed -i "/^peer-transport-security/a\  $1" quorate.yaml; }
	cd m1; `

	for _, c := range []struct{ name, change, wanted string }{
		{"as issued", "true", ""},
		{"another host", "cp ../m2/peer.* .", peer + ".*not 127.0.0.2"},
		{"another CA", "sign peer ca serverAuth,clientAuth", peer + ".*unknown authority"},
		{"expired", "sign peer peer-ca serverAuth,clientAuth -1", peer + ".*expired"},
		{"only for clients", "sign peer peer-ca clientAuth", peer + ".*key usage"},
		{"only for servers", "sign peer peer-ca serverAuth", peer + ".*outgoing connections"},
		{"name not allowed", "set_peer 'allowed-cn: [m2]'", peer},
		{"separate client certificate", `cp peer.key out.key; sign out peer-ca clientAuth; sign peer peer-ca serverAuth
			set_peer 'client-cert-file: out.crt'; set_peer 'client-key-file: out.key'`, ""},
		{"no CA file", "sed -i /peer-ca.crt/,+1d quorate.yaml", ""},
		{"no CA file, another host", "sed -i /peer-ca.crt/,+1d quorate.yaml; cp ../m2/peer.* .", peer},
		{"one of two URLs", "sed -i 's|^initial-advertise-peer-urls: |&https://127.0.0.1:1,https://a.test:1,|; /^initial-cluster:/d' quorate.yaml", ""},
		{"client port, another host", "cp ../m2/server.* .", client + ".*not 127.0.0.2"},
		{"client port, a CA of its own", "sign server peer-ca serverAuth", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := newDirectory(t, "m1=127.0.0.2", "m2=127.0.0.3", "--config-dir=.", "--data-dir=data")
			d.shell(sign + c.change)
			said := d.shell(`cd m1; exec -a etcd "` + Programs(t).Server + `" --check-config --config-file=quorate.yaml`)
			if strings.Contains(said, "rejected") != (c.wanted != "") || !regexp.MustCompile(c.wanted).MatchString(said) {
				t.Errorf("want %q in: %s", c.wanted, said)
			}
		})
	}
}
