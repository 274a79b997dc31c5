package apiserver

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// A tenant's API server and controllers keep running while a deleted namespace comes back, and while the tenant moves out.
func TestATenantGetsItsNamespaceBackAndMovesOut(t *testing.T) {
	shared := Single(t, Programs(t).Server)
	store := Client(t, shared)
	g, url := startGate(t, shared.Endpoint())
	k := start(t, []*Server{{ClientURL: url}}, "--etcd-prefix=/a", "--etcd-compaction-interval=0", "--enable-priority-and-fairness=false")
	withControllers(t, k, "namespace,deployment,replicaset,garbagecollector")

	const shop = "/api/v1/namespaces/shop"
	type identity struct{ Metadata struct{ Name, UID string } }
	pods := func(count int) (list struct{ Items []identity }) {
		t.Helper()
		Eventually(t, startLimit, "the pods", func() error {
			if err := k.ask("GET", shop+"/pods", nil, &list); err != nil || len(list.Items) != count {
				return Wanted("%v, %v", list, err)
			}
			return nil
		})
		return list
	}
	deployment := func(name string) object {
		labels := object{"app": name}
		template := object{"metadata": object{"labels": labels}, "spec": object{"containers": []object{{"name": "c", "image": "none"}}}}
		return object{"metadata": object{"name": name}, "spec": object{"replicas": 4, "selector": object{"matchLabels": labels}, "template": template}}
	}
	const deployments = "/apis/apps/v1/namespaces/shop/deployments"

	// The ConfigMap is older than its owner.
	var web identity
	Must(t, k.ask("POST", "/api/v1/namespaces", object{"metadata": object{"name": "shop"}}, nil))
	Must(t, k.ask("POST", shop+"/configmaps", configMap("adopted", 5000), nil))
	Must(t, k.ask("POST", deployments, deployment("web"), &web))
	owner := object{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": web.Metadata.UID}
	Must(t, k.ask("PATCH", shop+"/configmaps/adopted", object{"metadata": object{"ownerReferences": []object{owner}}}, nil))
	before := fmt.Sprint(pods(4))
	good, err := store.Put(t.Context(), "/b/neighbor", "")
	Must(t, err)

	Must(t, k.ask("DELETE", shop, nil, nil))
	Eventually(t, startLimit, "the end of the namespace", func() error {
		if err := k.ask("GET", shop, nil, nil); err == nil || !strings.Contains(err.Error(), "404") {
			return Wanted("%v", err)
		}
		return nil
	})
	// The limit forces several transactions.
	rollback := exec.Command(Programs(t).Control, "ctl", "--endpoints", shared.ClientURL, "rollback", "/a", "--kubernetes-namespace=shop",
		fmt.Sprint("--to=", good.Header.Revision), "--max-request-bytes=6500")
	rollback.Args[0] = "quorate"
	if said, err := rollback.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	if after := fmt.Sprint(pods(4)); after != before {
		t.Errorf("the pods are %s instead of %s", after, before)
	}
	restoredAt := func(prefix string) int64 {
		t.Helper()
		reply, err := store.Get(t.Context(), "/a/"+prefix, clientv3.WithFirstCreate()...)
		if Must(t, err); len(reply.Kvs) == 0 {
			t.Fatal("there is no ", prefix)
		}
		return reply.Kvs[0].CreateRevision
	}
	for _, pair := range [][2]string{{"deployments/", "configmaps/shop/adopted"}, {"deployments/", "replicasets/"}, {"replicasets/", "pods/"}} {
		if restoredAt(pair[0]) > restoredAt(pair[1]) || restoredAt(pair[1]) >= restoredAt("namespaces/shop") {
			t.Errorf("%s, %s and their namespace came back in the wrong order", pair[0], pair[1])
		}
	}
	if restoredAt("replicasets/") == restoredAt("pods/") {
		t.Error("the garbage collector could see the pods before their ReplicaSet, and delete that")
	}

	listed := k.lists(t, "deployments")
	move(t, g, shared, func() {
		_, err := store.Put(t.Context(), "/b/neighbor", "")
		Must(t, err)
	}, "--prefix=/a")
	Eventually(t, startLimit, "a new Deployment", func() error {
		// A write that has timed out may have been applied.
		k.ask("POST", deployments, deployment("new"), nil)
		return k.ask("GET", deployments+"/new", nil, nil)
	})
	pods(8)
	if again := k.lists(t, "deployments"); again != listed {
		t.Errorf("the API server had to list them again: %s, before %s", again, listed)
	}
}
