package recovery

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/internal/format/level"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// goneFile is the file in the data directory that lists the permanently lost nodes, whose
// connections this node refuses ("shuts out").
const goneFile = "gone"

// goneFormat returns the version number of the file's format. A cluster's upgrade level says which
// formats its nodes may write. This file always has the format of level 4 (level.Numbered), because
// a recovery raises the cluster to that level.
func goneFormat() uint64 { return level.Numbered.Format(goneFile) }

// goneRecord is the content of goneFile, after a 4-byte checksum. Generation identifies the data
// directory for which the list was written. A node that has joined its cluster anew has a new
// generation. Such a node ignores the old list, and learns from the catalog who is shut out.
type goneRecord struct {
	Generation wire.Generation
	Nodes      []wire.NodeID
}

func checksum(b []byte) uint32 { return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)) }

// LoadGone returns the nodes that this node has shut out, from the file in its data directory dir.
// It returns none if the file is missing, or was written for another generation.
func LoadGone(dir string, generation wire.Generation) ([]wire.NodeID, error) {
	path := filepath.Join(dir, goneFile)
	b, err := os.ReadFile(path)
	var r goneRecord
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	case len(b) < crc32.Size ||
		binary.BigEndian.Uint32(b) != checksum(b[crc32.Size:]) ||
		codec.Unmarshal(b[crc32.Size:], &r, goneFormat()) != nil:
		return nil, fmt.Errorf("%s is damaged: make sure that the nodes which `flotilla cluster recover` has named are off, then remove the file",
			path)
	case r.Generation != generation:
		return nil, nil
	}
	return r.Nodes, nil
}

// StoreGone durably replaces the list that LoadGone returns.
func StoreGone(dir string, generation wire.Generation, nodes []wire.NodeID) error {
	body := codec.Marshal(&goneRecord{generation, nodes}, goneFormat())
	return fileutil.WriteAtomic(
		filepath.Join(dir, goneFile),
		append(binary.BigEndian.AppendUint32(nil, checksum(body)), body...),
	)
}
