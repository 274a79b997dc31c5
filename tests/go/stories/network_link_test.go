package stories

import (
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	. "quorate/tests/harness"
)

// layLine gives the shell two network cards, between which each frame takes the delay. The test carries the frames, because not every
// kernel has netem.
func (s *shell) layLine(one, other string, delay time.Duration) {
	// The shell has its own network once it answers.
	s.succeeds("true")
	near, far := s.card(one), s.card(other)
	go carry(near, far, delay)
	go carry(far, near, delay)
}

// card makes a TAP device in the shell's network.
func (s *shell) card(name string) *os.File {
	network, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", s.pid))
	Must(s.t, err)
	defer network.Close()

	var descriptor int
	opened := make(chan error)
	go func() {
		// The thread is never unlocked, so it ends here and no other goroutine runs in that network.
		runtime.LockOSThread()
		err := unix.Setns(int(network.Fd()), unix.CLONE_NEWNET)
		if err == nil {
			descriptor, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		}
		opened <- err
	}()
	Must(s.t, <-opened)

	request, err := unix.NewIfreq(name)
	Must(s.t, err)
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	Must(s.t, unix.IoctlIfreq(descriptor, unix.TUNSETIFF, request))
	card := os.NewFile(uintptr(descriptor), name)
	s.t.Cleanup(func() { card.Close() })
	return card
}

// carry passes frames on in their order, until the first card is closed.
func carry(from, to *os.File, delay time.Duration) {
	type frame struct {
		bytes []byte
		due   time.Time
	}
	underWay := make(chan frame, 1024)
	defer close(underWay)
	go func() {
		for next := range underWay {
			<-time.After(time.Until(next.due))
			// A card that is down loses the frame.
			to.Write(next.bytes)
		}
	}()

	for {
		bytes := make([]byte, 2048)
		length, err := from.Read(bytes)
		if err != nil {
			return
		}
		underWay <- frame{bytes[:length], time.Now().Add(delay)}
	}
}
