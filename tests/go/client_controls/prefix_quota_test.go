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
