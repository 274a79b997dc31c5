package etcdctl

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// Each case is an API server's prefix at two points in time. The suite `apiserver` has the real values and controllers.
func TestRollbackRefusesWhatKubernetesWouldAnswerWithALoss(t *testing.T) {
	t.Parallel()
	server := Single(t, Programs(t).Server)
	client := Client(t, server)

	// A UID such as "db.1" stands for the first StatefulSet with the name db.
	object := func(uid string, owners ...string) string {
		for i, owner := range owners {
			name, _, _ := strings.Cut(owner, ".")
			owners[i] = fmt.Sprintf(`{"kind":"StatefulSet","name":%q,"uid":%q}`, name, owner)
		}
		return fmt.Sprintf(`{"apiVersion":"v1","kind":"K","metadata":{"uid":%q,"ownerReferences":[%s]}}`, uid, strings.Join(owners, ","))
	}
	withSpec := func(uid, spec string) string { return strings.TrimSuffix(object(uid), "}") + `,"spec":` + spec + "}" }
	volume := func(policy string) string {
		return withSpec("v", `{"claimRef":{"name":"data","uid":"c"},"persistentVolumeReclaimPolicy":"`+policy+`"}`)
	}
	terminating := func(value string) string {
		return strings.Replace(value, `"uid"`, `"deletionTimestamp":"2027-01-01T00:00:00Z","uid"`, 1)
	}
	const (
		namespace, disk      = "namespaces/shop", "persistentvolumes/v"
		root, farSecret      = "configmaps/shop/kube-root-ca.crt", "secrets/far/s"
		oldKey, newKey       = "k8s:enc:aescbc:v1:key1:", "k8s:enc:aescbc:v1:key2:"
		set, otherSet, claim = "statefulsets/shop/db", "statefulsets/shop/other", "persistentvolumeclaims/shop/data"
		secret, web, rival   = "secrets/shop/s", "services/specs/shop/web", "services/specs/far/rival"
		shop, stopped        = " --kubernetes-namespace=shop", " --controllers-stopped"
		// The key is deleted, and created again if a value follows.
		gone = "-"
	)
	type keys map[string]string
	adopted := [2]keys{{set: object("db.1"), claim: object("c", "db.1")}, {set: object("db.2"), claim: object("c", "db.2")}}
	hidden := [2]keys{{secret: "k8s:enc:1"}, {set: object("db.2"), secret: "k8s:enc:2"}}
	crowd := [2]keys{{}, {set: object("db.2"), claim: "k8s:enc:"}}
	for i := range 21 {
		crowd[1][fmt.Sprint("configmaps/shop/", i)] = "k8s:enc:"
	}

	for name, c := range map[string]struct {
		states           [2]keys
		words, complaint string
	}{
		"another UID":                      {adopted, shop, "would get its old UID"},
		"another UID, forced":              {adopted, shop + " --force", "would get its old UID"},
		"another UID, without controllers": {adopted, shop + stopped, ""},
		"another UID, without a dependent": {adopted, set + stopped, `data" belongs to the present`},
		"a dependent without its owner":    {adopted, claim + stopped, `data" belongs to the earlier`},
		"no object":                        {[2]keys{{set: `{"metadata":{"uid":"1"}}`}, {set: `{"metadata":{"uid":"2"}}`}}, set, ""},
		"a deleted owner":                  {[2]keys{{}, adopted[1]}, set + " --force", "belongs to the present"},
		"a deleted owner and dependent":    {[2]keys{{}, adopted[1]}, shop, ""},
		"an owner of all namespaces":       {[2]keys{{}, {"x.io/sets/db": object("db.2"), claim: object("c", "db.2")}}, "x.io/", "belongs to the present"},
		"an adoption":                      {[2]keys{{claim: object("c")}, adopted[1]}, shop, "other owners"},
		"an orphan":                        {[2]keys{adopted[0], {set: gone, claim: object("c")}}, shop, "other owners"},
		"an owner that has stayed":         {[2]keys{adopted[0], {claim: gone}}, claim, ""},
		"a namespace that is left out":     {[2]keys{{namespace: object("n"), secret: object("s")}, {namespace: terminating(object("n")), secret: gone}}, secret, "which is terminating"},
		"a finalizer in such a namespace":  {[2]keys{{secret: object("s")}, {namespace: terminating(object("n")), secret: terminating(object("s"))}}, secret, "which is terminating"},
		"an encrypted namespace left out":  {[2]keys{{namespace: "k8s:enc:1", secret: "k8s:enc:1"}, {secret: gone}}, secret + stopped, "may be terminating"},
		"an owner that was gone":           {[2]keys{{claim: object("c", "db.1")}, {claim: gone}}, shop, "had already lost"},
		"two owners": {[2]keys{{set: object("db.1"), otherSet: object("other.1"), claim: object("c", "db.1", "other.1")},
			{set: gone, otherSet: gone, claim: gone}}, shop, "several owners"},
		"a volume":          {[2]keys{{}, {claim: object("c"), "persistentvolumes/v": volume("Delete")}}, shop, `v" belongs to the present`},
		"a retained volume": {[2]keys{{}, {claim: object("c"), "persistentvolumes/v": volume("Retain")}}, shop, ""},

		"an encrypted dependent":         {hidden, set, "is encrypted, and may belong"},
		"an encrypted dependent, forced": {hidden, set + " --force", ""},
		"an encrypted edit":              {hidden, secret, ""},
		"an unchanged encrypted object":  {[2]keys{hidden[0], {set: object("db.2")}}, set, ""},
		"encryption elsewhere":           {[2]keys{{}, {set: object("db.2"), "secrets/far/s": "k8s:enc:"}}, set, ""},
		"an encrypted owner":             {[2]keys{{set: "k8s:enc:1"}, {set: gone + "k8s:enc:2", claim: object("c", "db.2")}}, set + stopped, "belongs to the present"},
		"a hidden reference":             {[2]keys{{set: object("db.1"), secret: "k8s:enc:1"}, hidden[1]}, secret, "may name the lost"},
		"an encrypted namespace":         {[2]keys{{secret: "k8s:enc:1", "persistentvolumes/v": "k8s:enc:"}, {secret: gone, "persistentvolumes/v": gone}}, shop, ""},

		"a rescued claim":                              {[2]keys{{claim: terminating(object("c"))}, {claim: object("c")}}, shop + " --force", "had a deletionTimestamp"},
		"a pod that was ending":                        {[2]keys{{"pods/shop/p": terminating(object("p"))}, {"pods/shop/p": gone}}, shop, ""},
		"a revision too late":                          {[2]keys{{namespace: terminating(object("n"))}, {namespace: gone}}, shop, "had a deletionTimestamp"},
		"a terminating namespace":                      {[2]keys{{}, {namespace: terminating(object("n"))}}, shop + " --force", "is being emptied"},
		"a terminating namespace, without controllers": {[2]keys{{}, {namespace: terminating(object("n"))}}, shop + stopped, ""},
		"a hidden state of a namespace":                {[2]keys{{namespace: "k8s:enc:1"}, {namespace: "k8s:enc:2"}}, shop, "If it is terminating"},

		"a volume of a terminating claim": {[2]keys{{claim: object("c"), disk: volume("Delete")},
			{claim: terminating(object("c")), disk: volume("Retain")}}, disk, "could erase restored volumes"},
		"a terminating volume without its claim": {[2]keys{{claim: object("c"), disk: terminating(volume("Delete"))},
			{claim: gone, disk: gone}}, disk, "could erase restored volumes"},
		"an encrypted volume without its claim": {[2]keys{{claim: "k8s:enc:", disk: "k8s:enc:"}, {claim: gone, disk: gone}}, disk, "could erase restored volumes"},
		"an encrypted volume with its claim":    {[2]keys{{claim: "k8s:enc:", disk: "k8s:enc:"}, {claim: gone, disk: gone}}, "persistent --prefix", ""},
		"an encrypted claim without its volume": {[2]keys{{}, {claim: "k8s:enc:", disk: "k8s:enc:"}}, shop + " --force", "could erase volumes"},
		"a claim among many cases":              {crowd, set, `data" is encrypted`},

		"a rotated key":                    {[2]keys{{secret: oldKey, farSecret: oldKey}, {secret: gone, farSecret: newKey}}, shop, "no longer in use"},
		"a rotated key, forced":            {[2]keys{{secret: oldKey}, {secret: newKey}}, shop + " --force", ""},
		"a key in use":                     {[2]keys{{secret: oldKey, farSecret: oldKey}, {secret: newKey}}, shop, ""},
		"the only encrypted object":        {[2]keys{{secret: oldKey}, {secret: gone}}, secret, ""},
		"an encrypted edit and a lost pod": {[2]keys{{secret: "k8s:enc:1", "pods/shop/p": object("p")}, {secret: "k8s:enc:2", "pods/shop/p": gone}}, secret, ""},
		"a new root certificate":           {[2]keys{{root: object("r.1")}, {root: gone + object("r.2")}}, shop, ""},

		"a node port": {[2]keys{{web: withSpec("w", `{"ports":[{"nodePort":30080}]}`)},
			{web: gone, rival: withSpec("r", `{"healthCheckNodePort":30080}`)}}, shop, "has node port 30080"},
		"no address": {[2]keys{{web: withSpec("w", `{"clusterIP":"None","ports":[{}]}`)},
			{web: gone, rival: withSpec("r", `{"clusterIP":"None","ports":[{}]}`)}}, shop, ""},
		"a hidden address": {[2]keys{{web: "k8s:enc:"}, {web: gone, rival: "k8s:enc:"}}, shop, "may have an address"},
	} {
		t.Run(name, func(t *testing.T) {
			prefix := "/" + strings.ReplaceAll(name, " ", "-") + "/"
			revision := func() int64 {
				reply, err := client.Get(t.Context(), prefix)
				Must(t, err)
				return reply.Header.Revision
			}
			write := func(state keys) int64 {
				for key, value := range state {
					value, isGone := strings.CutPrefix(value, gone)
					if isGone {
						Must(t, second(client.Delete(t.Context(), prefix+key)))
					}
					if value != "" {
						Must(t, second(client.Put(t.Context(), prefix+key, value)))
					}
				}
				return revision()
			}
			write(keys{"namespaces/shop": object("n")})
			good, bad := write(c.states[0]), write(c.states[1])

			for _, dryRun := range []string{" --dry-run", ""} {
				said, err := rollBack(t, server, fmt.Sprint(prefix, c.words, " --to=", good, dryRun))
				if (err != nil) != (c.complaint != "") || !strings.Contains(said, c.complaint) {
					t.Errorf("%v: %s", err, said)
				}
			}
			// One transaction overwrites an object, since Kubernetes would answer even a short deletion by deleting its claims.
			if expected := map[bool]int64{true: bad + 1, false: bad}[c.complaint == ""]; revision() != expected {
				t.Errorf("the revision is %d instead of %d", revision(), expected)
			}
		})
	}

	t.Run("a dependent that --undo keeps", func(t *testing.T) {
		put := func(key, value string) int64 {
			reply, err := client.Put(t.Context(), "/undo/"+key, value)
			Must(t, err)
			return reply.Header.Revision
		}
		put("namespaces/shop", object("n"))
		mistake := put(set, object("db.2"))
		put(claim, object("c", "db.2"))
		if said, err := rollBack(t, server, fmt.Sprint("/undo/ --undo=", mistake)); err == nil || !strings.Contains(said, "belongs to the present") {
			t.Errorf("%v: %s", err, said)
		}
	})
}

func TestRollbackWritesNothingThatDoesNotFitAQuota(t *testing.T) {
	t.Parallel()
	server := Single(t, Programs(t).Server)
	client := Client(t, server)
	var good int64
	for _, key := range []string{"t/a", "t/b", "t/c"} {
		reply, err := client.Put(t.Context(), key, strings.Repeat("x", 9997))
		Must(t, err)
		good = reply.Header.Revision
	}
	Must(t, second(client.Delete(t.Context(), "t/", clientv3.WithPrefix())))
	Must(t, second(client.Put(t.Context(), "t/new", "")))

	// The rollback needs several requests, and deletes the new key last.
	for _, c := range []struct{ quota, complaint string }{
		{"--bytes=30004", "would hold 30005 bytes"}, {"--bytes=30005 --keys=3", "would hold 4 keys"}, {"--bytes=30005 --keys=4", ""},
	} {
		_, err := runControl(t, server, "limit set prefix:t/ "+c.quota)
		Must(t, err)
		for _, dryRun := range []string{" --dry-run", ""} {
			said, err := rollBack(t, server, fmt.Sprint("t/ --max-request-bytes=15000 --to=", good, dryRun))
			if (err != nil) != (c.complaint != "") || !strings.Contains(said, c.complaint) {
				t.Errorf("%s: %v: %s", c.quota, err, said)
			}
		}
	}
}

func rollBack(t *testing.T, server *Server, words string) (string, error) {
	return runControl(t, server, "rollback "+words)
}

func runControl(t *testing.T, server *Server, words string) (string, error) {
	command := exec.Command(Programs(t).Control, append([]string{"ctl", "--endpoints", server.ClientURL}, strings.Fields(words)...)...)
	command.Args[0] = "quorate"
	said, err := command.CombinedOutput()
	return string(said), err
}
