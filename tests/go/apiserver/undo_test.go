package apiserver

import (
	"fmt"
	"os/exec"
	"slices"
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

// No controller runs until the end. A new garbage collector then examines every object, as it does after a restart.
func TestARollbackOverANamespaceThatWasCreatedAgain(t *testing.T) {
	server := Single(t, Programs(t).Server)
	store := Client(t, server)
	k := start(t, []*Server{server}, "--etcd-compaction-interval=0", "--enable-priority-and-fairness=false")

	const shop, volume = "/api/v1/namespaces/shop", "/api/v1/persistentvolumes/new"
	type identity struct{ Metadata struct{ UID string } }
	create := func(path string, metadata, spec object) (made identity) {
		t.Helper()
		Must(t, k.ask("POST", path, object{"metadata": metadata, "spec": spec}, &made))
		return made
	}
	ownedBy := func(name, uid string) object {
		return object{"name": name, "ownerReferences": []object{{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid}}}
	}
	modes, size := []string{"ReadWriteOnce"}, object{"storage": "1Gi"}
	install := func() (claim identity) {
		create("/api/v1/namespaces", object{"name": "shop"}, nil)
		owner := create(shop+"/configmaps", object{"name": "owner"}, nil)
		return create(shop+"/persistentvolumeclaims", ownedBy("data", owner.Metadata.UID),
			object{"accessModes": modes, "resources": object{"requests": size}})
	}
	service := object{"type": "NodePort", "clusterIP": "10.0.0.50", "ports": []object{{"port": 80, "nodePort": 30080}}}

	old := install()
	create(shop+"/services", object{"name": "web"}, service)
	good, err := store.Put(t.Context(), "mark", "")
	Must(t, err)
	Must(t, k.ask("DELETE", shop+"/services/web", nil, nil))
	for _, key := range []string{"namespaces/shop", "configmaps/shop/owner", "persistentvolumeclaims/shop/data"} {
		_, err := store.Delete(t.Context(), "/registry/"+key)
		Must(t, err)
	}
	create("/api/v1/persistentvolumes", object{"name": "new"}, object{"accessModes": modes, "capacity": size, "hostPath": object{"path": "/tmp/none"},
		"persistentVolumeReclaimPolicy": "Delete", "claimRef": object{"namespace": "shop", "name": "data", "uid": install().Metadata.UID}})
	create("/api/v1/namespaces/default/services", object{"name": "rival"}, service)

	rollBack := func(words string, complaints ...string) {
		t.Helper()
		line := fmt.Sprint("ctl --endpoints ", server.ClientURL, " rollback --to=", good.Header.Revision, " ", words)
		command := exec.Command(Programs(t).Control, strings.Fields(line)...)
		command.Args[0] = "quorate"
		said, err := command.CombinedOutput()
		isMissing := func(complaint string) bool { return !strings.Contains(string(said), complaint) }
		if (err != nil) != (len(complaints) > 0) || slices.ContainsFunc(complaints, isMissing) {
			t.Fatalf("%s: %v: %s", words, err, said)
		}
	}
	const namespace = "/registry --kubernetes-namespace=shop"
	rollBack(namespace, "--controllers-stopped", "has node port 30080", `has cluster IP "10.0.0.50"`, `persistentvolumes/new" belongs to`)
	rollBack("/registry/configmaps/shop/owner --controllers-stopped", `shop/data" belongs to the present`)
	Must(t, k.ask("DELETE", "/api/v1/namespaces/default/services/rival", nil, nil))
	Must(t, k.ask("PATCH", volume, object{"spec": object{"persistentVolumeReclaimPolicy": "Retain"}}, nil))
	rollBack(namespace + " --controllers-stopped")

	create(shop+"/configmaps", ownedBy("garbage", "none"), nil)
	withControllers(t, k, "garbagecollector")
	Eventually(t, startLimit, "the garbage collector", func() error {
		if err := k.ask("GET", shop+"/configmaps/garbage", nil, nil); err == nil || !strings.Contains(err.Error(), "404") {
			return Wanted("%v", err)
		}
		return nil
	})
	var claim struct {
		Metadata struct{ UID, DeletionTimestamp string }
	}
	Must(t, k.ask("GET", shop+"/persistentvolumeclaims/data", nil, &claim))
	if claim.Metadata.UID != old.Metadata.UID || claim.Metadata.DeletionTimestamp != "" {
		t.Errorf("the claim is %v instead of %v", claim, old)
	}
}
