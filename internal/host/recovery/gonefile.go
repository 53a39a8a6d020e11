package recovery

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/internal/format/checksum"
	"flotilla/internal/format/level"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// goneFile is the file in the data directory that lists the permanently lost nodes, whose
// connections this node refuses ("shuts out").
const goneFile = "gone"

// goneFormat returns the version number of the file's format. The file is written below the minimum
// serving level too, since the cluster can rise only after the recovery.
func goneFormat() uint64 { return level.MinServing.Format(goneFile) }

// goneRecord is the content of goneFile, after a 4-byte checksum. Generation identifies the data
// directory for which the list was written. A node that has joined its cluster anew has a new
// generation. Such a node ignores the old list, and learns from the catalog who is shut out.
type goneRecord struct {
	Generation wire.Generation
	Nodes      []wire.NodeID
}

// LoadGone returns the nodes that this node has shut out, from the file in its data directory dir.
// It returns none if the file is missing, or was written for another generation.
func LoadGone(dir string, generation wire.Generation) ([]wire.NodeID, error) {
	var r goneRecord
	err := readList(filepath.Join(dir, goneFile), &r, goneFormat())
	if err != nil || r.Generation != generation {
		return nil, err
	}
	return r.Nodes, nil
}

// StoreGone durably replaces the list that LoadGone returns.
func StoreGone(dir string, generation wire.Generation, nodes []wire.NodeID) error {
	return writeList(filepath.Join(dir, goneFile), &goneRecord{generation, nodes}, goneFormat())
}

// givenUpFile is like goneFile, for the directories that were given up as lost disks.
const givenUpFile = "given-up"

func givenUpFormat() uint64 { return level.MinServing.Format(givenUpFile) }

// givenUpRecord is the content of givenUpFile. Generation is as in goneRecord.
type givenUpRecord struct {
	Generation  wire.Generation
	Directories []wire.Directory `max:"nodes"`
}

// LoadGivenUp is like LoadGone, for the directories that this node refuses.
func LoadGivenUp(dir string, generation wire.Generation) ([]wire.Directory, error) {
	var r givenUpRecord
	err := readList(filepath.Join(dir, givenUpFile), &r, givenUpFormat())
	if err != nil || r.Generation != generation {
		return nil, err
	}
	return r.Directories, nil
}

// StoreGivenUp durably replaces the list that LoadGivenUp returns.
func StoreGivenUp(dir string, generation wire.Generation, directories []wire.Directory) error {
	return writeList(filepath.Join(dir, givenUpFile), &givenUpRecord{generation, directories}, givenUpFormat())
}

// readList reads what writeList has written into record. If the file is missing, it does nothing.
func readList(path string, record any, format uint64) error {
	b, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	body, err := checksum.Castagnoli.Verify(b)
	if err != nil || codec.Unmarshal(body, record, format) != nil {
		return fmt.Errorf("%s is damaged: make sure that what `flotilla cluster recover` has given up is off, "+
			"then remove the file", path)
	}
	return nil
}

// writeList durably replaces the file at path by a checksum and record.
func writeList(path string, record any, format uint64) error {
	body := codec.Marshal(record, format)
	return fileutil.WriteAtomic(path, checksum.Castagnoli.Prepend(body))
}
