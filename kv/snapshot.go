package kv

import (
	"bufio"
	"io"

	"github.com/tidwall/btree"

	"flotilla/internal/util/assert"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

var _ multiraft.Snapshotter = (*Machine)(nil)

// stateVersion is the first field of an encoded state. Any other version is an error.
const stateVersion = 1

// frozen is the state at one moment. It shares tree nodes and session results with the machine,
// which copies them on write.
type frozen struct {
	tree     *btree.Map[string, item]
	revision Revision
	last     SessionID
	sessions []session // the most recently used first; not linked
}

// Freeze implements multiraft.Snapshotter. Its cost is linear in the number of sessions. Later
// writes pay for copying the tree nodes and session results that they touch.
func (m *Machine) Freeze() (multiraft.Frozen, error) {
	t := m.sessions
	f := &frozen{
		tree:     m.tree.Copy(),
		revision: m.revision,
		last:     t.last,
		sessions: make([]session, 0, len(t.byID)),
	}
	for e := t.byUse.Front(); e != nil; e = e.Next() {
		s := e.Value.(*session)
		f.sessions = append(f.sessions, session{id: s.id, acked: s.acked, ring: s.ring})
	}
	t.era++
	assert.That(len(f.sessions) == len(t.byID), "%d sessions of %d", len(f.sessions), len(t.byID))
	return f, nil
}

// compareFormat must change with any version that writes another state after the same commands.
const compareFormat = "kv 1"

// FreezeToCompare implements multiraft.Comparable.
func (m *Machine) FreezeToCompare() (multiraft.Frozen, string, error) {
	f, err := m.Freeze()
	return f, compareFormat, err
}

// Close implements multiraft.Frozen.
func (f *frozen) Close() error {
	*f = frozen{}
	return nil
}

// WriteTo implements io.WriterTo; see docs/internals/format.md, "kv state". Equal states encode to
// equal bytes.
func (f *frozen) WriteTo(w io.Writer) (int64, error) {
	// out keeps its first error. The wrapper keeps bufio from adopting a w that is a
	// bufio.Writer itself.
	out := bufio.NewWriterSize(struct{ io.Writer }{w}, flushBytes)
	var accepted int64
	put := func(record []byte) bool {
		n, err := out.Write(record)
		accepted += int64(n)
		return err == nil
	}
	b := wire.AppendUint(wire.AppendArray(nil, 5), stateVersion)
	b = wire.AppendUint(wire.AppendUint(b, uint64(f.revision)), uint64(f.last))
	b = wire.AppendUint(wire.AppendUint(b, uint64(len(f.sessions))), uint64(f.tree.Len()))
	put(b)
	for i := range f.sessions {
		b = appendSession(b[:0], &f.sessions[i])
		put(b)
	}

	f.tree.Scan(func(key string, it item) bool {
		b = appendText(appendText(wire.AppendArray(b[:0], 3), key), it.value)
		b = wire.AppendUint(b, uint64(it.revision))
		return put(b)
	})
	err := out.Flush()
	return accepted - int64(out.Buffered()), err
}

// appendSession encodes s without the empty slots after its last result.
func appendSession(b []byte, s *session) []byte {
	kept := len(s.ring)
	for kept > 0 && s.at(s.acked+Sequence(kept-1)).status == 0 {
		kept--
	}
	b = wire.AppendUint(wire.AppendArray(b, 3+2*kept), uint64(s.id))
	b = wire.AppendUint(wire.AppendUint(b, uint64(s.acked)), uint64(len(s.ring)))
	for i := range Sequence(kept) {
		o := s.at(s.acked + i)
		b = wire.AppendUint(wire.AppendUint(b, uint64(o.status)), uint64(o.revision))
	}
	return b
}
