package catalog

import (
	"fmt"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

const (
	// currentFormat is the version of the records in catalog.db. It has a record for each group.
	currentFormat = 4
	// formatUpgraded is that of upgrade level 3. From there on each level has a format of its own,
	// which takes the place of all others, in the file and between nodes. It is how the level is
	// stored, and makes older versions refuse the state. The records are those of format 4, with or
	// without that of keyspaces.
	formatUpgraded = 5
	// sharedFormat has all groups in one record. Nodes send each other group 0's state in it. A
	// file of this format is converted by its first change. No released version wrote a file of an
	// earlier one.
	sharedFormat = 3
	// formatWithKeyspaces is sharedFormat with names and the record of keyspaces. Only a cluster
	// that uses keyspaces sends it.
	formatWithKeyspaces = 4
	// formatWithoutImports is sharedFormat without the record of imports. Snapshots of group 0, and
	// so archives, have it whenever no import is under way.
	formatWithoutImports = 2
)

// formatName is the catalog's name in the table of levels.
const formatName = "catalog"

// newestFormat returns the highest format that this version reads.
func newestFormat() uint64 { return level.Top.Format(formatName) }

// setLevelByFormat gives s the level that a state of this format has.
func (s *View) setLevelByFormat(format uint64) {
	l, _ := level.OfFormat(formatName, format)
	s.setLevel(l)
}

// formatOr returns the format of the cluster's level from level 3 on, else format.
func (s *View) formatOr(format uint64) uint64 {
	if s.Upgraded {
		return s.Level().Format(formatName)
	}
	return format
}

// checkFormat refuses records of an unknown format. The format record is read before any other, so
// its body must stay one uint in every version.
func checkFormat(r records) error {
	rd := wire.NewReader(r[keyFormat])
	v := rd.Uint()
	if err := rd.Done(); err != nil || v == 0 {
		return &CorruptionError{Key: keyFormat, Reason: fmt.Sprintf("format %d", v), Cause: err}
	}
	if v < sharedFormat || v > newestFormat() {
		return &FormatError{Found: v, Known: newestFormat()}
	}
	return nil
}
