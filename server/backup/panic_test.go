package backup

import (
	"io"
	"testing"

	"flotilla/internal/util/guard"
	"flotilla/server/backup/internal/records"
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
		p := &pack{bytesLeft: records.MaxPackBytes}
		add := func(name string, out io.Writer) error {
			id := c.create(name)
			s := c.leader(id)
			g, _ := s.host.View().FindGroup(id)
			p.Out = out
			return s.packer.addGuarded(p, &target{}, dueKeyspace{group: g, machine: s.keyspaces.Store().Lookup(id)})
		}
		if err := add("a", panicsAfterWriting{&p.bytes}); !guard.Aborted(err) {
			t.Fatalf("got %v", err)
		}

		check(t, add("b", &p.bytes))
		all := p.Index.Sections
		if len(all) != 1 || len(p.positions) != 1 || all[0].Extent.Name != "b" ||
			all[0].Length != int64(p.bytes.Len()) {
			t.Errorf("the pack has %d bytes in the sections %+v", p.bytes.Len(), all)
		}
	})
}
