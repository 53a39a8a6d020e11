package client

import (
	"io"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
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
