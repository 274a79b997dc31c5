package conformance

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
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

// A client that pings without end is told to calm down, and others go on.
func TestPingFlood(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		conn, framer := rawHTTP2(t, s)
		defer conn.Close()
		go func() {
			for number := range 1000 {
				if framer.WritePing(false, [8]byte{byte(number), byte(number >> 8)}) != nil {
					return
				}
			}
		}()
		for {
			frame, err := framer.ReadFrame()
			if err != nil {
				s.Note("end without a word", "")
				return
			}
			if goaway, isGoaway := frame.(*http2.GoAwayFrame); isGoaway {
				s.Note("goaway", fmt.Sprint(goaway.ErrCode, " ", string(goaway.DebugData())))
				break
			}
		}
		Do(s, s.KV.Range, get("a"))
	})
}

// Clients keep connections for their next request. Neither server closes one that rests, and both have the kernel ask now
// and then whether the other side is still there: whoever vanished without a word must not hold its locks for ever.
func TestConnectionsThatRest(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		connection, err := net.Dial("tcp", s.Server.Endpoint())
		Must(t, err)
		defer connection.Close()
		fmt.Fprint(connection, "GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
		reply, err := http.ReadResponse(bufio.NewReader(connection), nil)
		Must(t, err)
		reply.Body.Close()
		s.Note("the kernel's timer of the server's side", kernelTimer(t, connection))
	})
}

// kernelTimer says which timer runs at the other end of a connection on this machine: "02" is that of keep-alives.
func kernelTimer(t *testing.T, connection net.Conn) string {
	hex := func(address net.Addr) string {
		tcp := address.(*net.TCPAddr)
		return fmt.Sprintf("%08X:%04X", binary.LittleEndian.Uint32(tcp.IP.To4()), tcp.Port)
	}
	table, err := os.ReadFile("/proc/net/tcp")
	Must(t, err)
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) > 5 && fields[1] == hex(connection.RemoteAddr()) && fields[2] == hex(connection.LocalAddr()) {
			timer, _, _ := strings.Cut(fields[5], ":")
			return timer
		}
	}
	t.Errorf("the connection is not in /proc/net/tcp")
	return ""
}
