package conformance

import (
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// wholeStream is the watch id of the reply to a progress request.
const wholeStream = -1

// requestRapidly requests progress three times in a row, as an API server with waiting reads does, and takes the replies. It returns
// the other responses that arrived meanwhile.
func (w *watcher) requestRapidly() (others []*pb.WatchResponse) {
	for range 3 {
		w.progress()
		for response := w.next(); response.WatchId != wholeStream; response = w.next() {
			others = append(others, response)
		}
	}
	return others
}

// awaitEagerProgress writes another key at the writer until the stream reports that write without a request. Notifications follow a
// request only for a short time, which a slow write can miss.
func (w *watcher) awaitEagerProgress(writer *Side, id int64) {
	Eventually(w.t, CallLimit, "progress without a request", func() error {
		w.requestRapidly()
		revision := write(w.t, writer, "other", "v")
		for limit := time.After(time.Second); ; {
			select {
			case response := <-w.arrived:
				if response.WatchId != id || len(response.Events) > 0 {
					w.t.Fatalf("the response is no notification for watcher %d: %v", id, response)
				}
				if response.Header.Revision >= revision {
					return nil
				}
			case <-limit:
				return Wanted("a notification of revision %d", revision)
			}
		}
	})
}

// The Kubernetes API server requests progress at most every 100 ms, and its consistent reads wait for it.
func TestEagerProgress(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd sends progress only on request and at its interval")
	}
	notified := func(id, start int64) *pb.WatchCreateRequest {
		return &pb.WatchCreateRequest{Key: bytesOf("watched"), WatchId: id, StartRevision: start, ProgressNotify: true}
	}
	open := func(t *testing.T, s *Side, requests ...*pb.WatchCreateRequest) *watcher {
		w := openWatch(t, s)
		for _, request := range requests {
			w.create(request)
			w.next()
		}
		return w
	}

	t.Run("reports writes at other members", func(t *testing.T) {
		t.Parallel()
		members := StartCluster(t, Programs(t).Server, 3).Members
		open(t, NewSide(members[0]), notified(7, 0)).awaitEagerProgress(NewSide(members[1]), 7)
	})

	t.Run("leaves the clients of a proxy alone", func(t *testing.T) {
		t.Parallel()
		member := Single(t, Programs(t).Server)
		direct, proxied := NewSide(member), NewSide(member.StartProxy())
		served, unserved := open(t, direct, notified(7, 0)), open(t, proxied, notified(7, 0))
		unserved.requestRapidly()
		served.awaitEagerProgress(direct, 7)
		if others := unserved.requestRapidly(); len(others) > 0 {
			t.Errorf("the proxy passed on %v", others)
		}
	})

	t.Run("leaves other streams alone", func(t *testing.T) {
		t.Parallel()
		s := NewSide(Single(t, Programs(t).Server))
		ordinary, mixed := open(t, s, watchKey("watched")), open(t, s, watchKey("watched"), notified(7, 0))
		passive := open(t, s, notified(7, 0))
		ordinary.requestRapidly()
		mixed.requestRapidly()

		// Several notifications on another stream show that enough time has passed.
		eager := open(t, s, notified(7, 0))
		for range 3 {
			eager.awaitEagerProgress(s, 7)
		}
		for _, w := range []*watcher{ordinary, mixed, passive} {
			w.progress()
			if response := w.next(); response.WatchId != wholeStream {
				t.Errorf("a response arrived without a request: %v", response)
			}
		}
	})

	t.Run("is never ahead of events", func(t *testing.T) {
		t.Parallel()
		s := NewSide(Single(t, Programs(t).Server))
		w := open(t, s, notified(7, 0))

		// The history takes many responses, so watchers that start in it are behind while checks are due.
		value := strings.Repeat("v", 100<<10)
		first := write(t, s, "watched", value)
		last := first
		for range 30 {
			last = write(t, s, "watched", value)
		}
		for id := int64(8); id < 12; id++ {
			w.requestRapidly()
			w.create(notified(id, first))
			last = write(t, s, "watched", value)
			for response := w.next(); response.WatchId != id || len(response.Events) == 0 ||
				response.Events[len(response.Events)-1].Kv.ModRevision < last; {
				response = w.next()
			}
		}
		w.requestRapidly()

		// Each revision up to the last one has an event for each watcher.
		reached := map[int64]int64{}
		for _, response := range w.received {
			switch {
			case response.Created:
				reached[response.WatchId] = first - 1
			case len(response.Events) > 0:
				reached[response.WatchId] = response.Events[len(response.Events)-1].Kv.ModRevision
			default:
				for id, revision := range reached {
					if response.Header.Revision > revision {
						t.Fatalf("progress %d arrived while watcher %d was at revision %d", response.Header.Revision, id, revision)
					}
				}
			}
		}
	})
}

func TestWatchProgress(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--watch-progress-notify-interval", "200ms")
	pair.Each(t, []Script{
		{"on request", func(t *testing.T, s *Side) {
			seed(s)
			w := openWatch(t, s)
			w.create(watchKey("a"))
			w.control("create")
			w.progress()
			w.control("progress")
			w.create(watchKey("b"))
			w.control("create another")
			w.progress()
			w.control("progress of both")
		}},
		{"each question has its answer", func(t *testing.T, s *Side) {
			seed(s)
			w := openWatch(t, s)
			w.create(watchKey("a"))
			w.control("create")
			w.progress()
			w.progress()
			w.control("first")
			w.control("second")
			w.progress()
			w.cancel(0)
			w.control("in front of a cancel")
			w.control("cancelled")
		}},
		{"by itself", func(t *testing.T, s *Side) {
			w := openWatch(t, s)
			r := watchKey("a")
			r.ProgressNotify = true
			w.create(r)
			w.control("create")
			w.control("first")
			w.control("second")
			write(t, s, "unrelated", "x")
			var response *pb.WatchResponse
			for response == nil || response.Header.Revision == w.received[0].Header.Revision {
				response = w.next()
			}
			s.Note("progress follows the head", Render(response, s.Scrub))
		}},
	})
}
