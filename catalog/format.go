package catalog

import (
	"fmt"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// The catalog is encoded in two places: in its file, catalog.db, and in the state of group 0
// that nodes send each other. Each encoding has a format number, which depends on the cluster's
// upgrade level (see Level):
//
//	level     file               between nodes
//	below 3   4, currentFormat   2, 3 or 4, depending on what the state has
//	3         5, formatUpgraded  the same as in the file
//	above 3   see package level  the same as in the file
//
// So the number 4 has two meanings: currentFormat in a file, and formatWithKeyspaces between
// nodes.
const (
	// currentFormat is, despite its name, not the newest format. It is the format of catalog.db
	// below upgrade level 3, and stores each group in a record of its own.
	currentFormat = 4
	// formatUpgraded is the format of upgrade level 3. From that level on, each level has one
	// format number, which is used both in the file and between nodes. The level is not stored
	// separately, but derived from that number. Older versions do not know the number, and so
	// refuse the state. The records are those of currentFormat, with or without the
	// "keyspaces" record.
	formatUpgraded = 5
	// sharedFormat has all groups in one record. Below level 3, nodes send each other group 0's
	// state in this format. It is also the oldest format of a file that a released version has
	// written. Such a file is converted by its first change.
	sharedFormat = 3
	// formatWithKeyspaces is sharedFormat plus the groups' names and the "keyspaces" record. Only a
	// cluster that uses keyspaces sends it.
	formatWithKeyspaces = 4
	// formatWithoutImports is sharedFormat without the "imports" record. Snapshots of group 0 use
	// it whenever no import is under way, and so do archives, which contain such a snapshot.
	formatWithoutImports = 2
)

// formatName is the name under which package level lists the catalog's format for each level.
const formatName = "catalog"

// newestFormat returns the highest format that this version reads.
func newestFormat() uint64 { return level.Top.Format(formatName) }

// setLevelByFormat sets the upgrade level of s to the level that the format number stands for.
func (s *View) setLevelByFormat(format uint64) {
	l, _ := level.OfFormat(formatName, format)
	s.setLevel(l)
}

// levelFormatOr returns the format of the cluster's upgrade level if the level is 3 or higher,
// which is what s.Upgraded says. Otherwise it returns its argument.
func (s *View) levelFormatOr(format uint64) uint64 {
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
