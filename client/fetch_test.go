package client

import (
	"bytes"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Prefetch workers may meet at one node and block each other for longer than an export waits. That
// must not fail the Save.
func TestGroupThatWasNotPrefetchedIsStreamed(t *testing.T) {
	var free atomic.Bool
	handler := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
		switch {
		case q.Kind != protocol.KindExport:
			return success(node, 1, q)
		case q.Group == 2 && !free.Load():
			return refusal(wire.CodeOverloaded)
		}
		return &protocol.Reply{Kind: protocol.ReplyExport, Value: make([]byte, prefetchBytes+1)}
	}
	withFakeCluster(t, "busy node", 1, handler, func(s *fakeCluster) {
		v := &catalog.View{}
		for id := range wire.GroupID(minPrefetchGroups + 1) {
			v.Groups = append(v.Groups, catalog.Group{ID: id, Leader: wire.NodeID(id), Deleted: id > 2})
		}

		f := newFetcher(s.dial(1))
		defer f.close()
		for id := wire.GroupID(1); id <= 2; id++ {
			var size int64
			err := f.export(s.ctxWithTimeout(time.Hour), v, id, func(r io.Reader) (err error) {
				size, err = io.Copy(io.Discard, r)
				return err
			})
			if err != nil || size != prefetchBytes+1 {
				s.Fatalf("group %d: %d bytes, %v", id, size, err)
			}
			free.Store(true)
		}
	})
}

// Each export waits a round trip for its barrier. A node of version 0.5 lets only two wait at a
// time, and the further workers must not make that slower.
func TestSaveOverlapsTheRoundTripsOfExports(t *testing.T) {
	const groups, roundTrip = 100, 200 * time.Millisecond
	snapshotOf := func(g wire.GroupID) []byte {
		at := snapshotstream.State{Group: g, Index: 1, Term: 1, Epoch: 1}
		at.Membership.Voters = []wire.NodeID{1}
		var state []byte
		if g%25 == 0 {
			state = make([]byte, 100<<10)
		}
		var b bytes.Buffer
		if err := archive.Encode(&b, at, bytes.NewReader(state)); err != nil {
			t.Error(err)
		}
		return b.Bytes()
	}
	v := &catalog.View{}
	for id := range wire.GroupID(groups + 1) {
		v.Groups = append(v.Groups, catalog.Group{ID: id, Leader: 1})
	}

	for name, c := range map[string]struct{ admitted, roundTrips int }{
		"this version": {32, 12},
		"version 0.5":  {2, 60},
	} {
		var exports atomic.Int64
		handler := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
			if q.Kind != protocol.KindExport {
				return success(node, 1, q)
			}
			defer exports.Add(-1)
			if int(exports.Add(1)) > c.admitted {
				return refusal(wire.CodeOverloaded)
			}
			time.Sleep(roundTrip)
			return &protocol.Reply{Kind: protocol.ReplyExport, Value: snapshotOf(q.Group)}
		}
		withFakeCluster(t, name, 1, handler, func(s *fakeCluster) {
			f := newFetcher(s.dial(1))
			defer f.close()
			began := time.Now()
			for _, g := range v.Groups[1:] {
				var got []byte
				err := f.export(s.Context(), v, g.ID, func(r io.Reader) (err error) {
					got, err = io.ReadAll(r)
					return err
				})
				if err != nil || !bytes.Equal(got, snapshotOf(g.ID)) {
					s.Fatalf("group %d: %d bytes, %v", g.ID, len(got), err)
				}
			}
			took := int(time.Since(began) / roundTrip)
			s.Logf("%d round trips", took)
			if took > c.roundTrips {
				s.Errorf("want at most %d", c.roundTrips)
			}
		})
	}
}
