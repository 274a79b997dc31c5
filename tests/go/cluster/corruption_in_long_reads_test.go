package cluster

// A call that reads many records meets a corrupt one after its reply has begun.

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/gorilla/websocket"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestALargeReplyThatFailsDoesNotPassForComplete(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	putAll(t, s)
	flip(t, s, 200)
	const everything = `{"key":"AA==","range_end":"AA=="}`

	reply, err := http.Post(s.ClientURL+"/v3/kv/range", "application/json", strings.NewReader(everything))
	if err == nil {
		defer reply.Body.Close()
		if body, err := io.ReadAll(reply.Body); err == nil && reply.StatusCode == http.StatusOK {
			t.Errorf("HTTP: a complete response of %d bytes; valid JSON: %t", len(body), json.Valid(body))
		}
	}

	socket, _, err := websocket.DefaultDialer.Dial("ws://"+s.Endpoint()+"/v3/kv/range", nil)
	Must(t, err)
	defer socket.Close()
	Must(t, socket.WriteMessage(websocket.TextMessage, []byte(everything)))
	if _, message, err := socket.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseInternalServerErr) {
		t.Errorf("WebSocket: a message of %d bytes, and the error %v", len(message), err)
	}

	if found, err := Client(t, s).Get(within(t), "rot/", clientv3.WithPrefix()); err == nil {
		t.Errorf("gRPC: %d keys", len(found.Kvs))
	}
}

func TestHashesAndSnapshotsWaitForARepair(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := start(t)
	putAll(t, c.Leader())
	s, sound := c.Followers()[0], c.Leader()
	wanted, err := Client(t, sound).HashKV(within(t), sound.ClientURL, 0)
	Must(t, err)

	corrupt := func(numbers ...int) {
		equal(t, c)
		// A checkpoint brings all records to the file.
		c.Change(s, syscall.SIGTERM, Programs(t).Server)
		c.AwaitReady()
		for _, number := range numbers {
			flip(t, s, number)
		}
	}

	corrupt(7)
	if got, err := Client(t, s).HashKV(within(t), s.ClientURL, 0); err != nil || got.Hash != wanted.Hash {
		t.Errorf("the hash: %v, %v", got, err)
	}

	corrupt(100, 250)
	snapshot, err := Client(t, s).Snapshot(within(t))
	Must(t, err)
	saved, err := io.ReadAll(snapshot)
	Must(t, err)
	file, sum := saved[:len(saved)-sha256.Size], saved[len(saved)-sha256.Size:]
	if sha256.Sum256(file) != [sha256.Size]byte(sum) {
		t.Error("the snapshot has a wrong checksum")
	}
	for number := range rotKeys {
		if !bytes.Contains(file, []byte(rotValue(number))) {
			t.Errorf("the snapshot lacks value %d", number)
		}
	}
}
