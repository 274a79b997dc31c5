package clientcontrols

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	. "quorate/tests/harness"
)

func TestAWriteBeyondAPrefixQuotaIsRefusedAtEveryMember(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	d := &desk{t: t, server: c.Members[0]}
	d.run("limit set prefix:q/ --keys=10")
	d.run("limit set prefix:q/ --bytes=1kB")

	var writers sync.WaitGroup
	for _, member := range c.Members {
		client := connect(t, member, "", "127.0.0.2")
		for number := range 20 {
			writers.Go(func() { client.Put(t.Context(), fmt.Sprintf("q/%s/%02d", member.Name, number), "v") })
		}
	}
	writers.Wait()
	d.run("limit list", `10 keys +10 +50 `, `1.0 kB +80 B +0 `)

	for _, member := range c.Members {
		member.Kill()
	}
	c.StartAll()
	d.ends(1, "put q/more v", "would exceed that limit")
	d.run("put elsewhere v")
	d.run("limit set prefix:q/ --keys=5 --for=1h", "Replaced prefix:q/: 10 keys", "then 10 keys")
	d.run("limit set prefix:q/ --keys=11 --for=1h", "then 10 keys")
	d.run("put q/more v")
	d.run("limit set prefix:q/ --keys=5 --for=1s", "then 10 keys")
	d.await("limit list", `prefix:q/ +10 keys +11 `)
	d.ends(1, "put q/most v", "would exceed that limit")
	d.run("limit set prefix:r/ --keys=0 --for=1s")
	d.await("put r/1 v", "OK")
	d.ends(1, "put q/large "+strings.Repeat("v", 1_000), "would exceed that limit")
	c.Equal()

	for _, wrong := range []string{"user:a --keys=1", "address:host --requests=1", "prefix: --keys=1", "user:a --requests=0"} {
		d.ends(1, "limit set "+wrong, "quorate: ")
	}
}

func TestATenantSeesOnlyItsOwnQuota(t *testing.T) {
	metrics := "http://" + Address(t)
	d := single(t, "--listen-metrics-urls="+metrics)
	d.run("put app/a 12345")
	for _, limit := range []string{"prefix:app/ --bytes=11", "prefix:other/ --keys=7", "prefix:a --keys=7", "user:other --requests=7"} {
		d.run("limit set " + limit)
	}
	d.ends(1, "put app/b "+strings.Repeat("v", 100), "would exceed that limit")
	d.addUsers("web")
	if listed := d.as("web").run("limit list", `prefix:app/ +11 B +10 B +1 `); strings.Contains(listed, "7") {
		t.Errorf("the tenant sees the limits of others:\n%s", listed)
	}

	_, page := Page(t, d.server.ClientURL+"/metrics")
	if strings.Contains(page, "app/") || Samples(page)["quorate_prefix_quota_warning"] != "1" {
		t.Error("the client port must show the warning, and no prefix")
	}
	_, page = Page(t, metrics+"/metrics")
	for name, wanted := range map[string]string{"limit": "11", "used": "10", "refusals_total": "1"} {
		if line := fmt.Sprintf(`quorate_prefix_quota_%s{kind="bytes",prefix="app/"} %s`, name, wanted); !strings.Contains(page, line+"\n") {
			t.Errorf("the metrics lack %s", line)
		}
	}
	d.server.AwaitLog("a prefix is near or above its quota: delete keys there, or raise it with `quorate ctl limit set`")
}
