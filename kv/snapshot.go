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

// frozen is the machine's state at one moment, from which a snapshot is written while the machine
// goes on. The state has two parts: a tree with the keys and values, and the clients' sessions. A
// session remembers the results of its client's recent writes, so that a repeated write is not
// applied twice. It keeps them in a ring buffer, which begins at the sequence number acked.
//
// frozen shares the tree's nodes and the rings with the machine. The machine copies each of them
// before it changes it.
type frozen struct {
	tree     *btree.Map[string, item]
	revision Revision
	// lastSessionID is the highest session id that was given out.
	lastSessionID SessionID
	sessions      []session // the most recently used first; only id, acked and ring are set
}

// Freeze implements multiraft.Snapshotter. Its cost is linear in the number of sessions. Later
// writes pay for copying the tree nodes and session results that they touch.
func (m *Machine) Freeze() (multiraft.Frozen, error) {
	t := m.sessions
	f := &frozen{
		tree:          m.tree.Copy(),
		revision:      m.revision,
		lastSessionID: t.lastID,
		sessions:      make([]session, 0, len(t.byID)),
	}
	for e := t.byUse.Front(); e != nil; e = e.Next() {
		s := e.Value.(*session)
		f.sessions = append(f.sessions, session{id: s.id, acked: s.acked, ring: s.ring})
	}
	// Counting this freeze tells the machine that every existing ring is shared, and must be copied
	// before it is changed.
	t.freezes++
	assert.That(len(f.sessions) == len(t.byID), "%d sessions of %d", len(f.sessions), len(t.byID))
	return f, nil
}

// compareFormat names the encoding of the state. Replicas compare hashes of their states only if
// they report the same format. So it must change in any version that encodes a different state
// after the same commands.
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

// WriteTo implements io.WriterTo. It writes a head, then each session, and then each key, all as
// msgpack arrays (see FORMAT.md, "kv state"). Equal states encode to equal bytes.
func (f *frozen) WriteTo(w io.Writer) (int64, error) {
	// After an error, out fails all further writes and Flush, so the result of put may be ignored.
	// If w is a bufio.Writer, NewWriterSize might return w itself, and the count of buffered bytes
	// below would include the caller's. The wrapper struct prevents that.
	out := bufio.NewWriterSize(struct{ io.Writer }{w}, flushBytes)
	var accepted int64
	put := func(record []byte) bool {
		n, err := out.Write(record)
		accepted += int64(n)
		return err == nil
	}
	// The head has five elements: the version, the revision, the last session id, and the numbers
	// of sessions and of keys.
	b := wire.AppendUint(wire.AppendArray(nil, 5), stateVersion)
	b = wire.AppendUint(wire.AppendUint(b, uint64(f.revision)), uint64(f.lastSessionID))
	b = wire.AppendUint(wire.AppendUint(b, uint64(len(f.sessions))), uint64(f.tree.Len()))
	put(b)
	for i := range f.sessions {
		b = appendSession(b[:0], &f.sessions[i])
		put(b)
	}

	f.tree.Scan(func(key string, it item) bool {
		// An item has three elements: key, value and revision.
		b = appendText(appendText(wire.AppendArray(b[:0], 3), key), it.value)
		b = wire.AppendUint(b, uint64(it.revision))
		return put(b)
	})
	err := out.Flush()
	return accepted - int64(out.Buffered()), err
}

// appendSession encodes s as an array: its id, acked and the size of its ring, and then a status
// and a revision for each slot from acked on. It leaves out the empty slots after the last result,
// which have the status 0.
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
