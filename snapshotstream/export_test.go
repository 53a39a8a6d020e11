package snapshotstream

import (
	"encoding/binary"

	"flotilla/raft/wire"
)

// EncodeHeaderOfVersion is a header as a later program could write it.
func EncodeHeaderOfVersion(h Header, version uint32) []byte {
	b := AppendHeader(nil, &h)
	binary.BigEndian.PutUint32(b[4:], version)
	return reseal(b, len(b))
}

// CorruptionRecords is how many snapshots of a group have corrupt transfers on record.
func (s *Store) CorruptionRecords(id wire.GroupID) int { return len(s.group(id).corruptions) }

// Records is how many groups take memory.
func (s *Store) Records() int { return len(s.groups) }
