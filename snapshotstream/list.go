package snapshotstream

import (
	"fmt"

	"flotilla/raft/wire"
)

// Listed is a snapshot file in a data directory.
type Listed struct {
	Group  wire.GroupID
	Path   string
	Header Header
	// Err is set if the header, the length or the trailer is damaged. The body has not been read.
	Err error
}

// ListDir returns the finished snapshots in a data directory. It changes nothing.
func ListDir(dir string) ([]Listed, error) {
	found, err := scanDir(readOnly{}, layout{dir})
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	return found.snaps, nil
}
