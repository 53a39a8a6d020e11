package records

import (
	"fmt"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// movedFormat is the version of a MovedNote.
var movedFormat = level.MinServing.Format("backup moved")

// MovedNote says where the backup continued after the series Left.
type MovedNote struct {
	// Format is set by Encode.
	Format       uint64
	Left         uint64
	To, Endpoint string `max:"text"`
	Timeline     wire.ClusterID
}

// MovedKey names both series, because a reverted cluster may leave the same one for another
// location.
func MovedKey(timeline wire.ClusterID, left, next uint64) string {
	return fmt.Sprintf("%smoved-%d-%d", EarlierFolder(timeline), left, next)
}

// Encode returns the object at MovedKey.
func (note MovedNote) Encode() []byte {
	note.Format = movedFormat
	return withChecksum(codec.Marshal(&note))
}

// DecodeMovedNote is the reverse of Encode. It reports false if the object is damaged, or of
// another format.
func DecodeMovedNote(object []byte) (note MovedNote, isIntact bool) {
	isIntact = decodeChecked(object, &note)
	return note, isIntact && note.Format == movedFormat
}
