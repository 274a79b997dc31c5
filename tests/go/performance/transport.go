package main

// This minimal gRPC client carries the frequent calls of the Kubernetes load. With grpc-go, they cost the generator two to three times
// as much CPU, which the members lack at the largest load.
//
// It speaks HTTP/2 without TLS, and sends one request for each call, which must fit into one frame of 16 KiB.

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"quorate/tests/harness"
)

// A pool keeps one connection to each member.
type pool struct {
	ctx     context.Context
	known   map[*harness.Server]*slot
	current atomic.Pointer[[]*slot]
}

// A slot holds the connection to a member while that connection takes new calls.
type slot = atomic.Pointer[connection]

func (r *run) pool(members []*harness.Server) *pool {
	ctx, cancel := context.WithCancel(r.ctx)
	r.Cleanup(cancel)
	p := &pool{ctx: ctx, known: map[*harness.Server]*slot{}}
	p.use(members)
	for _, s := range p.known {
		r.await(func() bool { return s.Load() != nil })
	}
	return p
}

// use sends further calls to these members.
func (p *pool) use(members []*harness.Server) {
	var slots []*slot
	for _, member := range members {
		if p.known[member] == nil {
			p.known[member] = new(slot)
			go keepConnected(p.ctx, member.Endpoint(), p.known[member])
		}
		slots = append(slots, p.known[member])
	}
	p.current.Store(&slots)
}

// An rpc is a call, which its caller may reuse. The connection's reader runs receive for each message, and reuses the message's memory.
type rpc struct {
	method      string
	isStreaming bool
	request     []byte
	receive     func(message []byte) error

	input    []byte
	consumed uint32
	ended    chan error
}

var errNotSent = errors.New("the member has not taken the call")

// call uses the member at this place, or the next one that is connected. Like the official client with a write, it repeats only a call
// that no member has taken.
func (p *pool) call(ctx context.Context, place int, call *rpc) error {
	for ctx.Err() == nil {
		slots := *p.current.Load()
		for i := range slots {
			if c := slots[(place+i)%len(slots)].Load(); c != nil {
				if err := c.call(ctx, call); err != errNotSent {
					return err
				}
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	return ctx.Err()
}

// The window for what a member sends is renewed when a quarter of it is used.
const receiveWindow = 16 << 20

type connection struct {
	socket net.Conn
	// The holder of turn is the next to send, and waits on room. Frames in output wait for a signal on pending.
	turn          sync.Mutex
	room, pending chan struct{}

	lock                   sync.Mutex
	framer                 *http2.Framer
	output, block          bytes.Buffer
	encoder                *hpack.Encoder
	calls                  map[uint32]*rpc
	nextID, consumed       uint32
	sendWindow, streamsMax int
	isDraining             bool
}

func notify(signal chan struct{}) {
	select {
	case signal <- struct{}{}:
	default:
	}
}

// keepConnected dials again a second after a failure, which is gRPC's first backoff.
func keepConnected(ctx context.Context, address string, s *slot) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			continue
		}

		c := newConnection(socket)
		open, cancel := context.WithCancel(ctx)
		context.AfterFunc(open, func() { socket.Close() })
		go c.flush(open)
		err = c.read(s)
		cancel()

		s.Store(nil)
		c.lock.Lock()
		c.drain(0, fmt.Errorf("the connection broke: %w", err))
		c.lock.Unlock()
	}
}

func newConnection(socket net.Conn) *connection {
	const initialWindow = 65_535
	c := &connection{
		socket: socket, room: make(chan struct{}, 1), pending: make(chan struct{}, 1),
		calls: map[uint32]*rpc{}, nextID: 1, sendWindow: initialWindow, streamsMax: math.MaxInt,
	}
	c.encoder = hpack.NewEncoder(&c.block)
	c.framer = http2.NewFramer(&c.output, bufio.NewReaderSize(socket, 256<<10))
	c.framer.SetReuseFrames()

	c.output.WriteString(http2.ClientPreface)
	c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: receiveWindow})
	c.framer.WriteWindowUpdate(0, receiveWindow)
	notify(c.pending)
	return c
}

func (c *connection) flush(ctx context.Context) {
	var sending bytes.Buffer
	for {
		select {
		case <-c.pending:
		case <-ctx.Done():
			return
		}

		// Other writers that are ready get to add their frames first.
		runtime.Gosched()
		c.lock.Lock()
		sending, c.output = c.output, sending
		c.lock.Unlock()
		if _, err := sending.WriteTo(c.socket); err != nil {
			// The reader fails too, when it has read what the member sent last.
			return
		}
	}
}

func (c *connection) call(ctx context.Context, call *rpc) error {
	id, err := c.send(ctx, call)
	if err != nil {
		return err
	}
	select {
	case err := <-call.ended:
		return err
	case <-ctx.Done():
		c.lock.Lock()
		c.cancel(id, ctx.Err())
		c.lock.Unlock()
		return <-call.ended
	}
}

// Each message begins with a flag for compression and four bytes of length.
const messagePrefix = 5

func (c *connection) send(ctx context.Context, call *rpc) (id uint32, err error) {
	c.turn.Lock()
	defer c.turn.Unlock()
	c.lock.Lock()
	defer c.lock.Unlock()
	length := messagePrefix + len(call.request)
	for !c.isDraining && ctx.Err() == nil && (c.sendWindow < length || len(c.calls) >= c.streamsMax) {
		c.lock.Unlock()
		select {
		case <-c.room:
		case <-ctx.Done():
		}
		c.lock.Lock()
	}
	if c.isDraining || ctx.Err() != nil {
		return 0, cmp.Or(ctx.Err(), errNotSent)
	}

	if call.ended == nil {
		call.ended = make(chan error, 1)
	}
	id, c.nextID = c.nextID, c.nextID+2
	c.calls[id], call.consumed = call, 0
	c.sendWindow -= length

	c.block.Reset()
	for _, field := range [...][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":path", call.method}, {":authority", "localhost"},
		{"content-type", "application/grpc"}, {"te", "trailers"},
	} {
		c.encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}
	c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: c.block.Bytes(), EndHeaders: true})

	message := append(binary.BigEndian.AppendUint32(append(call.input[:0], 0), uint32(len(call.request))), call.request...)
	c.framer.WriteData(id, !call.isStreaming, message)
	call.input = message[:0]
	notify(c.pending)
	return id, nil
}

// The caller of end, cancel and drain holds the lock.
func (c *connection) end(id uint32, err error) {
	if call := c.calls[id]; call != nil {
		delete(c.calls, id)
		call.ended <- err
	}
	notify(c.room)
}

func (c *connection) cancel(id uint32, err error) {
	if c.calls[id] != nil {
		c.framer.WriteRSTStream(id, http2.ErrCodeCancel)
		notify(c.pending)
		c.end(id, err)
	}
}

// drain refuses new calls, and ends those that are later than lastID.
func (c *connection) drain(lastID uint32, err error) {
	c.isDraining = true
	for id := range c.calls {
		if id > lastID {
			c.end(id, err)
		}
	}
	notify(c.room)
}

// read handles frames until the connection breaks. The connection enters the slot when the member has sent its settings.
func (c *connection) read(s *slot) error {
	var code, message string
	decoder := hpack.NewDecoder(4096, func(field hpack.HeaderField) {
		switch field.Name {
		case "grpc-status":
			code = field.Value
		case "grpc-message":
			message = field.Value
		}
	})

	for {
		frame, err := c.framer.ReadFrame()
		if err != nil {
			return err
		}

		c.lock.Lock()
		switch f := frame.(type) {
		case *http2.DataFrame:
			c.receive(f)
		case *http2.HeadersFrame:
			code, message = "", ""
			_, err = decoder.Write(f.HeaderBlockFragment())
			if f.StreamEnded() && code == "0" {
				c.end(f.StreamID, nil)
			} else if f.StreamEnded() {
				c.end(f.StreamID, fmt.Errorf("gRPC status %s: %s", code, message))
			}
		case *http2.RSTStreamFrame:
			if f.ErrCode == http2.ErrCodeRefusedStream {
				c.end(f.StreamID, errNotSent)
			} else {
				c.end(f.StreamID, fmt.Errorf("the member reset the stream: %v", f.ErrCode))
			}
		case *http2.GoAwayFrame:
			c.drain(f.LastStreamID, errNotSent)
		case *http2.WindowUpdateFrame:
			if f.StreamID == 0 {
				c.sendWindow += int(f.Increment)
				notify(c.room)
			}
		case *http2.PingFrame:
			if !f.IsAck() {
				c.framer.WritePing(true, f.Data)
				notify(c.pending)
			}
		case *http2.SettingsFrame:
			if !f.IsAck() {
				c.accept(f)
				s.Store(c)
			}
		}
		c.lock.Unlock()
		if err != nil {
			return err
		}
	}
}

func (c *connection) accept(settings *http2.SettingsFrame) {
	if streams, found := settings.Value(http2.SettingMaxConcurrentStreams); found {
		c.streamsMax = int(streams)
	}
	if size, found := settings.Value(http2.SettingHeaderTableSize); found {
		c.encoder.SetMaxDynamicTableSize(size)
	}
	c.framer.WriteSettingsAck()
	notify(c.pending)
}

func (c *connection) receive(f *http2.DataFrame) {
	c.renew(0, &c.consumed, f.Length)
	call := c.calls[f.StreamID]
	if call == nil {
		return
	}
	c.renew(f.StreamID, &call.consumed, f.Length)

	call.input = append(call.input, f.Data()...)
	rest := call.input
	for len(rest) >= messagePrefix {
		end := messagePrefix + int(binary.BigEndian.Uint32(rest[1:]))
		if len(rest) < end {
			break
		}
		if err := call.receive(rest[messagePrefix:end]); err != nil {
			c.cancel(f.StreamID, err)
			return
		}
		rest = rest[end:]
	}
	if len(rest) < len(call.input) {
		call.input = append(call.input[:0], rest...)
	}
}

func (c *connection) renew(id uint32, consumed *uint32, more uint32) {
	if *consumed += more; *consumed >= receiveWindow/4 {
		c.framer.WriteWindowUpdate(id, *consumed)
		*consumed = 0
		notify(c.pending)
	}
}
