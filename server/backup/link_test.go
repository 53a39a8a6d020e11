package backup

import (
	"bytes"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
)

func TestAFollowerIsRestoredToARevisionInsideOneCommand(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.create("source")
		s, ctx := c.nodes[1], t.Context()
		var snapshot bytes.Buffer
		_, err := s.host.Admin().ExportKeyspace(ctx, "source", &snapshot)
		check(t, err)
		made, err := s.node.ImportLinked(ctx, "copy", &snapshot, 0, linkwire.Source{Endpoints: []string{"http://127.0.0.1:1"}}, 7)
		check(t, err)
		c.configure(catalog.Backup{})
		c.wait(20 * time.Second)
		var e linkwire.Encoder
		for revision := int64(2); revision <= 10; revision++ {
			if e.Event(mvccwire.KeyValue{Key: []byte("k"), CreateRevision: 2, ModRevision: revision, Version: revision - 1}, false); revision%5 == 0 {
				replica, _ := s.host.Replica(made.Group)
				_, err := s.node.Replay(ctx, made.Group, replica.Term, e.Flush()...)
				check(t, err)
			}
		}
		c.wait(20 * time.Second)
		for _, revision := range []int64{3, 5, 8, 10} {
			state, err := c.reader().Restore(ctx, "copy", Moment{Revision: revision})
			check(t, err)
			if state.Revision != revision || state.Latest != (revision == 10) {
				t.Errorf("revision %d, latest %t; want %d", state.Revision, state.Latest, revision)
			}
			check(t, state.Close())
		}
		if _, err := c.verify(); err != nil {
			t.Errorf("verify: %v", err)
		}
	})
}
