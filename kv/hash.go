package kv

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"
)

// Hash returns a digest of the machine's whole state. It covers the revision, the keys with their
// values, and the clients' sessions in the order of their last use. For each session it includes
// the results that are kept to answer a repeated write. Two machines that have applied the same
// commands have the same digest. Hash is costly, because it reads all of the state.
func (m *Machine) Hash() [sha256.Size]byte {
	h := sha256.New()
	putNumbers(h, uint64(m.revision), uint64(m.tree.Len()), m.bytes)
	m.tree.Scan(func(key string, it item) bool {
		putNumbers(h, uint64(len(key)), uint64(len(it.value)), uint64(it.revision))
		_, _ = h.Write([]byte(key)) // a hash.Hash never returns an error
		_, _ = h.Write([]byte(it.value))
		return true
	})
	putNumbers(h, uint64(len(m.sessions.byID)), uint64(m.sessions.lastID), uint64(m.sessions.totalSlots))
	for e := m.sessions.byUse.Front(); e != nil; e = e.Next() {
		s := e.Value.(*session)
		putNumbers(h, uint64(s.id), uint64(s.acked), uint64(len(s.ring)))
		for i := range Sequence(len(s.ring)) {
			o := s.at(s.acked + i)
			putNumbers(h, uint64(o.status), uint64(o.revision))
		}
	}
	return [sha256.Size]byte(h.Sum(nil))
}

func putNumbers(h hash.Hash, vs ...uint64) {
	_ = binary.Write(h, binary.BigEndian, vs)
}
