package client

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// exportingNode leads the groups 1 to len(sizes), whose states have those sizes.
type exportingNode struct {
	sizes []int
	// admit, if not nil, runs before each export. It returns false to refuse it as overloaded.
	admit func(g wire.GroupID) bool
	made  atomic.Int64 // counts the snapshots
}

func (n *exportingNode) answer(node wire.NodeID, q *protocol.Request) *protocol.Reply {
	if q.Kind != protocol.KindExport {
		return success(node, 1, q)
	}
	if n.admit != nil && !n.admit(q.Group) {
		return refusal(wire.CodeOverloaded)
	}
	n.made.Add(1)
	at := snapshotstream.State{Group: q.Group, Index: 1, Term: 1, Epoch: 1}
	at.Membership.Voters = []wire.NodeID{1}
	var b bytes.Buffer
	if err := archive.Encode(&b, at, bytes.NewReader(make([]byte, n.sizes[q.Group-1]))); err != nil {
		panic(err)
	}
	return &protocol.Reply{Kind: protocol.ReplyExport, Value: b.Bytes()}
}

func (n *exportingNode) catalog() *catalog.View {
	v := &catalog.View{}
	for id := range wire.GroupID(len(n.sizes) + 1) {
		v.Groups = append(v.Groups, catalog.Group{ID: id, Leader: 1})
	}
	return v
}

// fetchAll fetches n's groups with only room bytes of the memory, and checks that each arrives
// whole and once.
func (n *exportingNode) fetchAll(s *fakeCluster, room int64) {
	f := newFetcher(s.dial(1))
	defer f.close()
	f.memory.TryAcquire(prefetchMemory - room)
	v := n.catalog()
	for _, g := range v.Groups[1:] {
		var got []wire.GroupID
		err := f.export(s.ctxWithTimeout(time.Hour), v, g.ID, func(r io.Reader) error {
			header, err := snapshotstream.Verify(r)
			got = append(got, header.Group)
			return err
		})
		if err != nil || !slices.Equal(got, []wire.GroupID{g.ID}) {
			s.Fatalf("group %d: got %v, %v", g.ID, got, err)
		}
		if f.heldBytes > room {
			s.Fatalf("%d bytes are held", f.heldBytes)
		}
	}
	if !f.memory.TryAcquire(room) {
		s.Error("memory is still held")
	}
}

// Each export waits a round trip for its barrier. A busy node may let only two wait at a time, and
// asking for more must not make that slower.
func TestSaveOverlapsTheRoundTripsOfExports(t *testing.T) {
	const roundTrip = 200 * time.Millisecond
	for name, c := range map[string]struct{ groups, size, admitted, roundTrips int }{
		"many small groups": {100, 10, 32, 12},
		"few larger groups": {24, 300 << 10, 32, 6},
		"a busy node":       {100, 10, 2, 60},
	} {
		var exports atomic.Int64
		n := &exportingNode{sizes: slices.Repeat([]int{c.size}, c.groups)}
		n.admit = func(wire.GroupID) bool {
			defer exports.Add(-1)
			if int(exports.Add(1)) > c.admitted {
				return false
			}
			time.Sleep(roundTrip)
			return true
		}
		withFakeCluster(t, name, 1, n.answer, func(s *fakeCluster) {
			began := time.Now()
			n.fetchAll(s, prefetchMemory)
			took := int(time.Since(began) / roundTrip)
			s.Logf("%d round trips", took)
			if took > c.roundTrips {
				s.Errorf("want at most %d", c.roundTrips)
			}
		})
	}
}

// Prefetches may meet at one node and block each other for longer than an export waits. That must
// not fail the Save.
func TestGroupThatWasNotPrefetchedIsStreamed(t *testing.T) {
	var busyUntil time.Time
	n := &exportingNode{sizes: []int{10, 10, 10}}
	n.admit = func(g wire.GroupID) bool { return g != 2 || time.Now().After(busyUntil) }
	withFakeCluster(t, "busy node", 1, n.answer, func(s *fakeCluster) {
		busyUntil = time.Now().Add(transferIdleTimeout * 3 / 2)
		n.fetchAll(s, prefetchMemory)
	})
}

// A snapshot without room in memory is made twice only if an earlier group keeps Save waiting.
func TestSnapshotWithoutRoomIsStreamed(t *testing.T) {
	for delay, want := range map[time.Duration]int64{streamOfferWait / 2: 4, 3 * streamOfferWait: 5} {
		n := &exportingNode{sizes: []int{10, 10, 100 << 10, 10}}
		n.admit = func(g wire.GroupID) bool {
			if g == 2 {
				time.Sleep(delay)
			}
			return true
		}
		withFakeCluster(t, delay.String(), 1, n.answer, func(s *fakeCluster) {
			n.fetchAll(s, 50<<10)
			if made := n.made.Load(); made != want {
				s.Errorf("%d snapshots were made, want %d", made, want)
			}
		})
	}
}

func TestFailedWriteOfAPrefetchedStreamIsNotRepeated(t *testing.T) {
	n := &exportingNode{sizes: []int{10, 10, 10}}
	withFakeCluster(t, "full disk", 1, n.answer, func(s *fakeCluster) {
		f := newFetcher(s.dial(1))
		defer f.close()
		f.memory.TryAcquire(prefetchMemory)
		f.recordSize(10)

		full, calls := errors.New("the disk is full"), 0
		err := f.export(s.Context(), n.catalog(), 1, func(io.Reader) error {
			calls++
			return full
		})
		if !errors.Is(err, full) || calls != 1 {
			s.Errorf("%v, after %d calls", err, calls)
		}
	})
}

// No snapshot finds room. Even groups take 10 s to make and odd ones 5 s, so a prefetched odd group
// is ready too early, and is discarded.
func TestPrefetchingPausesAfterWastedWork(t *testing.T) {
	const groups = 12
	n := &exportingNode{sizes: slices.Repeat([]int{10}, groups)}
	n.admit = func(g wire.GroupID) bool {
		time.Sleep(time.Duration(10-5*(g%2)) * time.Second)
		return true
	}
	withFakeCluster(t, "no room", 1, n.answer, func(s *fakeCluster) {
		n.fetchAll(s, 0)
		time.Sleep(time.Minute) // until the node has made the abandoned snapshots
		if wasted := n.made.Load() - groups; wasted > 2 {
			s.Errorf("%d snapshots were made in vain", wasted)
		}
	})
}

func TestSlowDownloadEndsAPrefetch(t *testing.T) {
	n := &exportingNode{sizes: []int{10, 10_000}}
	stallOnce := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
		reply := n.answer(node, q)
		if q.Kind == protocol.KindExport && n.made.Load() == 2 {
			reply.Value, reply.More = reply.Value[:5000], true
		}
		return reply
	}
	withFakeCluster(t, "thin path", 1, stallOnce, func(s *fakeCluster) {
		began := time.Now()
		n.fetchAll(s, prefetchMemory)
		if took := time.Since(began); took > maxPrefetchDownload+time.Second {
			s.Errorf("it took %v", took)
		}
	})
}
