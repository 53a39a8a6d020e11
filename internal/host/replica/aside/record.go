package aside

import (
	"os"
	"path/filepath"
	"time"

	"flotilla/internal/format/checksum"
	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/internal/sys/fileutil"
)

// Reason says why a folder was made. A reader must expect values that it does not know.
type Reason string

const (
	// Unknown stands for a record that is missing or damaged. A full disk leaves none.
	Unknown Reason = ""
	// Superseded means that the node has joined its cluster again as an empty one.
	Superseded Reason = "superseded"
	// NoCatalog means that the node has joined with a directory that had data, but no catalog.
	NoCatalog Reason = "no_catalog"
	// Requested means that the operator has told the node to start empty.
	Requested Reason = "requested"
	// Recovery means that a recovery has passed over these replicas.
	Recovery Reason = "recovery"
	// Stray means that the node's catalog could not account for these files.
	Stray Reason = "stray"
	// Damaged means that a state machine has found its directory corrupt.
	Damaged Reason = "damaged"
)

// TakesNodesLog reports whether such a folder gets the log that all groups of the node have shared.
// The others get only single replicas.
func (r Reason) TakesNodesLog() bool { return r != Recovery && r != Stray && r != Damaged }

// Record says why and when a folder was made. It only informs the operator: nothing is kept or
// removed because of it.
type Record struct {
	Why Reason
	At  time.Time // zero if Why is Unknown
}

// recordFile is the file of a folder that has its Record.
const recordFile = "reason"

// storedRecord is the content of recordFile, after a 4-byte checksum. At is in Unix seconds.
type storedRecord struct {
	Why Reason `max:"text"`
	At  int64  `max:"any"`
}

var codec = record.Codec{Limits: record.Limits{"text": 64}}

// recordFormat returns the number of the file's format. It is written at every upgrade level.
func recordFormat() uint64 { return level.MinServing.Format("aside") }

// writeRecord stores the record of a new folder, if the disk has space for it. Renames need none,
// and a folder is of full use without its record.
func writeRecord(folder string, why Reason) error {
	body := codec.Marshal(&storedRecord{why, time.Now().Unix()}, recordFormat())
	content := checksum.Castagnoli.Prepend(body)
	if err := fileutil.WriteAtomic(filepath.Join(folder, recordFile), content); !fileutil.IsDiskFull(err) {
		return err
	}
	return nil
}

func readRecord(folder string) Record {
	b, err := os.ReadFile(filepath.Join(folder, recordFile))
	if err != nil {
		return Record{}
	}
	var stored storedRecord
	body, err := checksum.Castagnoli.Verify(b)
	if err != nil || codec.Unmarshal(body, &stored, recordFormat()) != nil {
		return Record{}
	}
	return Record{Why: stored.Why, At: time.Unix(stored.At, 0)}
}
