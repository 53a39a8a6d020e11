package read

import (
	"fmt"
	"io"

	"flotilla"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// continuityCheck verifies that one section of changes continues what a replay applied so far. A
// records.ParentHash is the hash of one command, the one on which later commands build. The check
// compares two such hashes for the last index that the replay applied: the hash of the replay's
// command there, and the hash of the command which the section expects there. If they differ, the
// replay and the section come from different clusters.
type continuityCheck struct {
	// appliedIndex is the last index that the replay applied, and replayHash is the hash of the
	// replay's command at that index.
	appliedIndex flotilla.Index
	replayHash   records.ParentHash
	// sectionHash is the section's hash for appliedIndex. overlaps says that the section contains
	// that entry itself. A zero sectionHash then means that the entry contains no command.
	// Otherwise it means that the hash is unknown.
	sectionHash records.ParentHash
	overlaps    bool
}

// newContinuityCheck begins the check of the section with the extent e. If the section begins
// before appliedIndex, the method skip computes its hash from the command there. Otherwise the hash
// is the one that is stored with the section.
func newContinuityCheck(
	appliedIndex flotilla.Index,
	replayHash records.ParentHash,
	e records.Extent,
	content io.Reader,
) *continuityCheck {
	if e.From < appliedIndex {
		return &continuityCheck{appliedIndex: appliedIndex, replayHash: replayHash, overlaps: true}
	}
	return &continuityCheck{
		appliedIndex: appliedIndex,
		replayHash:   replayHash,
		sectionHash:  records.ParentHashIn(content),
	}
}

// skip is called with each command of the section that the replay applied already, and so skips.
func (s *continuityCheck) skip(c records.Change) {
	if c.Index == s.appliedIndex {
		s.sectionHash = records.ParentHashOf(c.Command)
	}
}

// check returns ErrMixed if the hashes differ. Call it after skip was given all commands that the
// replay already applied.
func (s *continuityCheck) check() error {
	replayKnown := s.replayHash != records.ParentHash{}
	sectionKnown := s.overlaps || s.sectionHash != records.ParentHash{}
	if replayKnown && sectionKnown && s.sectionHash != s.replayHash {
		return fmt.Errorf("%w: this object and the one before it disagree on the command at index %d",
			contents.ErrMixed, s.appliedIndex)
	}
	return nil
}
