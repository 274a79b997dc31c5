package stories

import "testing"

// handMade starts three members with mTLS as the user etcd, under the unit etcd. m1 has variables, m2 has flags in a script and a
// wal-dir, and m3 has a configuration file. Stopping the unit of m2 ends only the script, as with KillMode=process.
const handMade = `quorate init pki m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --config-dir=/etc/etcd --data-dir=/var/lib/etcd/default
sed -i '/^auto-compaction\|^enable-v2/d; s/state: auto/state: new/' pki/cluster.yaml
quorate init pki && sed -i '$a cors: https://10.0.0.100:443' pki/m?/quorate.yaml
flags() {
	sed -n 's/"//g; s/^\([a-z-]*\): \(.*\)/--\1=\2/p' pki/$1/quorate.yaml
	printf -- '--%s\n' {,peer-}client-cert-auth=true {cert-file=/etc/etcd/server.crt,key-file=/etc/etcd/server.key} \
		peer-{cert-file=/etc/etcd/peer.crt,key-file=etc/etcd/peer.key,trusted-ca-file=/etc/etcd/peer-ca.crt} \
		trusted-ca-file=/etc/etcd/ca.crt experimental-warning-apply-duration=7s
}
ln -s quorate /run/netns/etcd
commands=('' etcd 'sh /etc/etcd/start' 'etcd --config-file /etc/etcd/quorate.yaml')
for n in 1 2 3; do
	m=$MACHINES/10.0.0.$n
	echo etcd:x:9998:9998::/:/bin/false >> $m/etc/passwd && echo etcd:x:9998: > $m/etc/group
	cp -r pki/m$n $m/etc/etcd && install -d -m 700 $m/lib/etcd && chown -R 9998 $m/{etc,lib}/etcd
	printf '%s\n' [Service] User=etcd Restart=always Nice=1 EnvironmentFile=-/etc/etcd/variables "ExecStart=${commands[n]}" > $m/etc/systemd/system/etcd.service
done
flags m1 | sed -E 's/^--//; :a; s/^([^=]*)-/\1_/; ta; s/^[^=]*/ETCD_\U&/' > $MACHINES/10.0.0.1/etc/etcd/variables
echo etcd $(flags m2) '--wal-dir /var/lib/etcd/log 7>&- & wait' > $MACHINES/10.0.0.2/etc/etcd/start
cp pki/root/ca.crt ca.pem && cp pki/root/client.crt root.pem && cp pki/root/client.key root-key.pem
for n in 1 2 3; do ssh 10.0.0.$n systemctl enable --now etcd; done`

func TestAdoptionAndRetirement(t *testing.T) {
	t.Parallel()
	s := withMachines(t)
	s.succeeds(handMade)
	s.await("(. pki/env; quorate ctl health)", "cluster is healthy")
	s.succeeds("quorate init new m1=10.0.0.1")
	s.refuses("quorate deploy new --bootstrap", "a member runs there with its data in /var/lib/etcd/default")
	s.refuses("(. pki/env; quorate adopt prod 10.0.0.1 10.0.0.2)", "also has the member m3")

	// Debian's package deletes the directory that has the data.
	s.succeeds("echo 'rm -rf /var/lib/etcd || true' | install -D /dev/stdin $MACHINES/10.0.0.2/lib/dpkg/info/etcd-server.postrm")
	s.refuses("(. pki/env; quorate adopt prod 10.0.0.1 10.0.0.2 10.0.0.3)", "would delete the member's data in /var/lib/etcd/default")
	s.succeeds("rm $MACHINES/10.0.0.2/lib/dpkg/info/etcd-server.postrm")

	before := s.succeeds(machineState)
	s.prints(shellBlock(t, "adoption.md", "Adopt a cluster"), "m2 runs on 10.0.0.2 under etcd.service as etcd", "lacks Nice=1")
	if after := s.succeeds(machineState); after != before {
		t.Fatalf("the adoption has changed the machines from\n%s\nto\n%s", before, after)
	}
	s.prints(". prod/env; cat prod/cluster.yaml", "cors: https://10.0.0.100:443\n", "warning-apply-duration: 7000000000")
	s.succeeds("! grep 'compaction\\|enable-v2' prod/*/quorate.yaml")

	// The configuration of our unit may be that of a second cluster on the same machines.
	s.succeeds("sed -i 's/^name: default/name: m1/' $MACHINES/10.0.0.1/etc/quorate/quorate.yaml")
	for _, command := range []string{"adopt other 10.0.0.1", "deploy prod --overwrite", "retire prod m1"} {
		s.fails("quorate "+command, "configured for another member")
	}
	s.succeeds("ssh 10.0.0.1 'rm /etc/quorate/quorate.yaml && chmod 700 /etc/quorate'")
	s.fails("quorate deploy prod --skip=m2,m3", "may not enter /etc/quorate")
	s.succeeds("ssh 10.0.0.1 chmod 755 /etc/quorate")

	// No deployment activates an edit that never ran, or undoes one that did.
	s.succeeds("echo 'max-txn-ops: 1' >> $MACHINES/10.0.0.3/etc/etcd/quorate.yaml")
	s.refuses("quorate adopt other 10.0.0.3", "has changed since the member started")
	s.succeeds("ssh 10.0.0.3 'systemctl stop etcd && systemctl start etcd'")
	s.await("quorate ctl health", "cluster is healthy")
	s.refuses("quorate deploy prod", "of m3 have changed since `quorate adopt`")
	s.prints("quorate deploy prod m1 m2", "etcd.service -> quorate.service; restart\nGo ahead", "Healthy")
	s.prints("ssh 10.0.0.1 'systemctl start etcd; systemctl show ActiveState etcd; systemctl cat quorate'", "inactive", "Restart=always")

	// m3 still runs under its old unit, and other programs may read its keys.
	s.refuses("quorate retire prod m3 --dry-run", "keep the data in /var/lib/etcd/default")
	s.prints("quorate retire prod m3", "m3 is removed", "/etc/etcd/peer.key", "the members' CA")
	s.succeeds("ssh 10.0.0.3 'ls /etc/etcd/peer.key && rm -r /var/lib/etcd/default/member'")
	s.succeeds("ssh 10.0.0.3 'install -D /dev/null /var/lib/etcd/default/member/wal/0-0.wal'")
	s.fails("quorate retire prod m3 --delete-data", "may have passed to another")

	// The directory has no key of the old CAs.
	s.fails("quorate cert renew prod", "quorate cert authority add")
	for _, step := range []string{"add", "renew", "retire"} {
		s.succeeds("quorate cert authority " + step + " prod both && quorate deploy prod --certificates-only")
	}
	s.survivesReboot("m1 m2")

	// No member of an adopted cluster adds a newcomer by itself.
	s.succeeds("add_machines machines 5")
	s.prints("quorate cert member prod m5=10.0.0.5 && quorate deploy prod", "m5 has joined")
	s.prints("quorate retire prod m5 --delete-data", "m5 is removed")

	s.succeeds("ssh 10.0.0.2 'touch /var/lib/etcd/log/other; cp /etc/quorate/{server,web}.key'")
	s.prints("quorate retire prod m2 --delete-data", "other files are left: /var/lib/etcd/log/other\n", "/etc/quorate/web.key")
	s.prints("echo \"<$(ls $MACHINES/10.0.0.2/etc/quorate)>\"", "<web.key>")
	s.succeeds("quorate adopt again 10.0.0.1 && grep Restart=always again/m1/adopted.yaml")
	s.fails("quorate cert member prod m2=10.0.0.4", "was retired on another machine")
	s.succeeds(`ssh 10.0.0.2 'echo ExecStart=etcd > /etc/systemd/system/quorate.service.d/disabled-by-quorate.conf'`)
	s.fails("quorate init fresh m2=10.0.0.2 && quorate deploy fresh --bootstrap", "unit of a retired member")

	// The file of an adopted CA may hold a chain, and need not have signed the servers.
	s.succeeds("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=own -keyout again/peer-ca.key -out own.crt")
	s.prints("cat own.crt ca.pem > again/peer-ca.crt && quorate cert authority add again members", "The members have a new CA")
	s.fails("cp own.crt again/ca.crt && quorate cert authority add again clients", "not signed by the clients' CA")

	s.refuses("quorate retire prod m1", "it is the only voter")
	s.survivesReboot("m1")
}
