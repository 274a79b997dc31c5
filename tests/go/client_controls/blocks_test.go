package clientcontrols

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

func TestABlockBehindTheProxySparesOtherUsers(t *testing.T) {
	d := single(t)
	d.addUsers("v2/root", "web")
	proxy := d.server.StartProxy()
	blocked, web := connect(t, proxy, "v2/root", "127.0.0.2"), connect(t, proxy, "web", "127.0.0.3")
	put(t, web, "app/k", "v")
	put(t, blocked, "app/k", "v")

	d.run("clients kill user:v2/root --for=1h", "Closed 0 connections")
	if _, err := blocked.Put(within(t, ReadyLimit), "app/k", "v"); err == nil || !strings.Contains(err.Error(), "blocked") {
		t.Errorf("a put of the blocked user: %v", err)
	}
	put(t, web, "app/k", "v")
}

func TestAKilledClientStaysOutAndRootStaysIn(t *testing.T) {
	d := single(t)
	d.addUsers("batch", "web")
	batch := connect(t, d.server, "batch", "127.0.0.2")
	events := watch(t, batch, "app/")

	var listed struct{ Open []struct{ ID, User string } }
	d.json("clients", &listed)
	for _, connection := range listed.Open {
		if connection.User == "batch" {
			d.run("clients kill "+connection.ID+" --for=1h", "Closed 1 connection. user:batch is blocked until")
		}
	}
	d.run("clients", `batch .* an operator killed it`)
	d.as("batch").ends(1, "put app/k v", "an operator has blocked")
	d.as("batch").ends(1, "get app/k --command-timeout=3s", "^Error: .*an operator has blocked")
	d.as("web").run("put app/k meanwhile")

	// The watch has tried again all the time, and has missed nothing when the block ends.
	d.run("limit remove user:batch")
	for response := range events {
		if len(response.Events) > 0 {
			events = nil
			break
		}
	}
	if events != nil {
		t.Error("the watch has ended")
	}

	d.run("clients kill user:bach --for=1h", "there is no user bach")
	d.ends(1, "clients kill user:root --for=1h", "cannot be blocked")
	d.run("clients kill address:127.0.0.1 --for=1h")
	d.as("web").ends(1, "put app/k v", "an operator has blocked")
	d.run("put app/k v")
	d.run("clients kill address:127.0.0.1 --for=1s")
	d.as("web").await("put app/k v", "OK")
	d.ends(1, "clients kill 123", "no open connection")
}

func TestEachBlockEndsTheWatchesOfItsTarget(t *testing.T) {
	d := single(t)
	for round := 1; round <= 2; round++ {
		client := connect(t, d.server, "", "127.0.0.2")
		watch(t, client, "app/")
		block := `{"set":[{"scope":"ADDRESS","name":"MTI3LjAuMC4y","kind":"BLOCK"}],"seconds":600}`
		response, err := http.Post(d.server.ClientURL+"/v3/quorate/limit", "", strings.NewReader(block))
		Must(t, err)
		response.Body.Close()

		d.await("clients", fmt.Sprintf(`(?s)(an operator has blocked.*){%d}`, round))
		client.Close()
		d.run("limit remove address:127.0.0.2")
	}
}

func TestCallsOfTheV2APIThatWaitLoseTheirRights(t *testing.T) {
	d := single(t)
	send := func(user, method, path, body string) int {
		request, _ := http.NewRequestWithContext(t.Context(), method, d.server.ClientURL+"/v2/"+path, strings.NewReader(body))
		request.SetBasicAuth(user, "pw")
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return 0
		}
		response.Body.Close()
		return response.StatusCode
	}
	send("root", "PUT", "auth/users/root", `{"user":"root","password":"pw"}`)
	send("root", "PUT", "auth/users/al", `{"user":"al","password":"pw","roles":["root"]}`)
	send("root", "PUT", "auth/enable", "")
	d.run("limit set user:v2/al --requests=1")

	codes := make(chan int, 100)
	for range cap(codes) {
		go func() { codes <- send("al", "GET", "keys/", "") }()
	}
	d.await("limit list", ` (9\d|100) `)
	if code := send("root", "DELETE", "auth/users/al", ""); code != 200 {
		t.Fatal(code)
	}
	d.run("limit remove user:v2/al")

	refused := 0
	for range cap(codes) {
		if <-codes == http.StatusUnauthorized {
			refused++
		}
	}
	if refused < 50 {
		t.Errorf("only %d waiting calls were refused", refused)
	}
}

func TestAdministrationPassesABlockWithoutAuthentication(t *testing.T) {
	d := single(t)
	d.run("clients kill address:::ffff:127.0.0.1 --for=1h", "address:127.0.0.1 is blocked")
	d.ends(1, "put k v", "an operator has blocked")
	if code, text := Page(t, d.server.ClientURL+"/v2/keys/"); code != 503 || !strings.Contains(text, "blocked") {
		t.Errorf("%d %s", code, text)
	}
	if code, text := Page(t, d.server.ClientURL+"/health"); code != 200 {
		t.Errorf("%d %s", code, text)
	}
	d.run("limit remove address:127.0.0.1")
	d.run("put k v")
}
