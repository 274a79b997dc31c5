package conformance

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	. "quorate/tests/harness"
)

// openCall begins a call that stays open, which is what gives a client the right to ping.
func openCall(t *testing.T, s *Side, framer *http2.Framer) {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":path", "/etcdserverpb.Watch/Watch"},
		{":authority", s.Server.Endpoint()}, {"content-type", "application/grpc"}, {"te", "trailers"}} {
		Must(t, encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}))
	}
	Must(t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true}))
}

// How often a client may ping is --grpc-keepalive-min-time's to say: whoever keeps to it goes on, others are sent away.
func TestPingsAsOftenAsAllowed(t *testing.T) {
	t.Parallel()
	const interval = 10 * time.Millisecond
	pair := NewPair(t, "--grpc-keepalive-min-time="+interval.String())
	pair.Both(t, func(t *testing.T, s *Side) {
		conn, framer := rawHTTP2(t, s)
		defer conn.Close()
		Must(t, conn.SetDeadline(time.Now().Add(CallLimit)))
		openCall(t, s, framer)
		// answered is the end of the wait for a ping's answer: nothing, or why the server hangs up.
		answered := func() string {
			for {
				frame, err := framer.ReadFrame()
				Must(t, err)
				switch frame := frame.(type) {
				case *http2.GoAwayFrame:
					return fmt.Sprint(frame.ErrCode, " ", string(frame.DebugData()))
				case *http2.PingFrame:
					if frame.IsAck() {
						return ""
					}
				}
			}
		}
		// A ping is sent only when the one before was answered a while ago: however the machine rests, the server sees them apart.
		for number := range 20 {
			Must(t, framer.WritePing(false, [8]byte{byte(number)}))
			s.Note("a ping in time", answered())
			<-time.After(2 * interval)
		}
		go func() {
			for framer.WritePing(false, [8]byte{}) == nil {
			}
		}()
		for {
			if reason := answered(); reason != "" {
				s.Note("pings without end", reason)
				break
			}
		}
		Do(s, s.KV.Range, get("a"))
	})
}

// A silent client is asked every --grpc-keepalive-interval whether it is there: it may stay if it answers, and is cut off
// when --grpc-keepalive-timeout has passed without an answer.
func TestSilentClientsArePinged(t *testing.T) {
	t.Parallel()
	const interval, timeout = time.Second, 3 * time.Second
	pair := NewPair(t, "--grpc-keepalive-interval="+interval.String(), "--grpc-keepalive-timeout="+timeout.String())
	pair.Both(t, func(t *testing.T, s *Side) {
		// pinged is the next ping, or the end of the connection.
		pinged := func(framer *http2.Framer) (*http2.PingFrame, error) {
			for {
				frame, err := framer.ReadFrame()
				if err != nil {
					return nil, err
				}
				if ping, isPing := frame.(*http2.PingFrame); isPing && !ping.IsAck() {
					return ping, nil
				}
			}
		}
		connect := func() (net.Conn, *http2.Framer) {
			conn, framer := rawHTTP2(t, s)
			Must(t, conn.SetDeadline(time.Now().Add(ReadyLimit)))
			openCall(t, s, framer)
			return conn, framer
		}
		began := time.Now()
		mute, muteFramer := connect()
		defer mute.Close()
		polite, politeFramer := connect()
		defer polite.Close()
		_, err := pinged(muteFramer)
		s.Note("the mute one is asked", fmt.Sprint(err))
		// It answers for longer than the other one lives.
		answers := make(chan error, 1)
		gone := make(chan struct{})
		go func() {
			for {
				ping, err := pinged(politeFramer)
				if err == nil {
					err = politeFramer.WritePing(true, ping.Data)
				}
				select {
				case <-gone:
					answers <- err
					return
				default:
				}
				if err != nil {
					answers <- err
					return
				}
			}
		}()
		_, err = pinged(muteFramer)
		took := time.Since(began)
		var late net.Error
		s.Note("the mute one is cut off", fmt.Sprint(err != nil && !errors.As(err, &late)))
		if took < timeout-interval/2 {
			t.Errorf("cut off after %s", took)
		}
		close(gone)
		s.Note("the polite one stays", fmt.Sprint(<-answers))
	})
}
