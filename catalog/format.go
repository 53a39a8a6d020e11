package catalog

import (
	"fmt"

	"flotilla/raft/wire"
)

const (
	// currentFormat is the version of the records in catalog.db. No released version wrote a file of an earlier one.
	currentFormat = 3
	// formatWithoutImports is currentFormat without the record of imports. Snapshots of group 0, and so archives, have it
	// whenever no import is under way.
	formatWithoutImports = 2
)

// checkFormat refuses records of another format than currentFormat. The format record is read before any other, so its body
// must stay one uint in every version.
func checkFormat(r records) error {
	rd := wire.NewReader(r[keyFormat])
	v := rd.Uint()
	if err := rd.Done(); err != nil || v == 0 {
		return &CorruptionError{Key: keyFormat, Reason: fmt.Sprintf("format %d", v), Cause: err}
	}
	if v != currentFormat {
		return &FormatError{Found: v, Known: currentFormat}
	}
	return nil
}
