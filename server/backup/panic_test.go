package backup_test

import (
	"io"
	"testing"

	"flotilla/internal/util/guard"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

type panicsAfterWriting struct{ io.Writer }

func (w panicsAfterWriting) Write(b []byte) (int, error) {
	_, _ = w.Writer.Write(b)
	panic("planted")
}

// Sections are found by the lengths of those before them, so a half-written one would spoil those
// of all later keyspaces.
func TestAPanicLeavesThePackAsItWas(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		p := &ship.Pack{BytesLeft: records.MaxPackBytes}
		add := func(name string, out io.Writer) error {
			id := c.create(name)
			s := c.leader(id)
			g, _ := s.Host.View().FindGroup(id)
			p.Out = out
			return s.Packer.AddGuarded(p, &local.Target{}, ship.DueKeyspace{Group: g, Machine: s.Keyspaces.Store().Lookup(id)})
		}
		if err := add("a", panicsAfterWriting{&p.Bytes}); !guard.Aborted(err) {
			t.Fatalf("got %v", err)
		}

		check(t, add("b", &p.Bytes))
		all := p.Index.Sections
		if len(all) != 1 || len(p.Positions) != 1 || all[0].Extent.Name != "b" ||
			all[0].Length != int64(p.Bytes.Len()) {
			t.Errorf("the pack has %d bytes in the sections %+v", p.Bytes.Len(), all)
		}
	})
}
