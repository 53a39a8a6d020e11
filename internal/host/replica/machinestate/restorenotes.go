package machinestate

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"flotilla/internal/format/checksum"
	"flotilla/internal/format/record"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// restoresFile is the file in the data directory that holds the node's RestoreNotes. It begins with
// the CRC-32 of the rest. Then comes the array [format, generation, notes], in which each note is
// [group, index, term, partial]. The generation identifies the data directory, so that a directory
// that was emptied does not use earlier notes.
const (
	restoresFile   = "restores"
	restoresFormat = 1
)

// Log is the part of logstore.Store that tells where a group's log begins.
type Log interface {
	State(wire.GroupID) (wire.GroupState, bool)
}

// RestoreNotes remembers, for each group on one node, the index and term of the snapshot that its
// state machine was last restored from. The methods are safe for concurrent use.
//
// Installing a snapshot takes two steps: the machine is restored, and then the group's log is reset
// to begin after the snapshot. A crash in between leaves the new state with the old log. Up to the
// snapshot's index, that log may have entries that differ from those which the state was built
// from. Comparing the terms at that index reveals this, but a machine on disk stores only the index
// of its state. Normally the term is read from the snapshot. If the snapshot is lost as well, it is
// read from the note.
//
// A note is dropped once the log begins after its index, so the file stays small.
type RestoreNotes struct {
	path       string
	generation wire.Generation
	log        Log

	mu    sync.Mutex // held while the file is written
	notes map[wire.GroupID]multiraft.RestoreNote
}

// OpenRestoreNotes reads the notes in a data directory. They are needed only if a crash and the
// loss of a snapshot come together. So a damaged file is no reason to fail: it is logged and
// not used.
func OpenRestoreNotes(dir string, generation wire.Generation, log Log, logger *slog.Logger) (*RestoreNotes, error) {
	f := &RestoreNotes{path: filepath.Join(dir, restoresFile), generation: generation, log: log}
	b, err := os.ReadFile(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	} else if err != nil {
		return nil, err
	}
	f.notes, err = decode(b, generation)
	if err != nil {
		logger.Warn("the record of restored snapshots cannot be used", "file", f.path, "error", err)
	}
	return f, nil
}

// Of returns the note of a group, which is zero if there is none.
func (f *RestoreNotes) Of(id wire.GroupID) multiraft.RestoreNote {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.notes[id]
}

// Store durably records the note of a group, and drops the outdated notes of other groups. It
// implements multiraft.Config.NoteRestore.
func (f *RestoreNotes) Store(id wire.GroupID, note multiraft.RestoreNote) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	notes := map[wire.GroupID]multiraft.RestoreNote{id: note}
	// Keep the note of another group if that group still has a log, and one of these holds:
	//   - The log still has entries up to the note's index, so it may be the old log. state.First
	//     is the log's first index.
	//   - The machine reported a successful restore without reading the whole snapshot (Partial),
	//     so its state may be incomplete.
	for g, n := range f.notes {
		if state, found := f.log.State(g); g != id && found && (n.Partial || state.First <= n.Index) {
			notes[g] = n
		}
	}
	if err := fileutil.WriteAtomic(f.path, encode(notes, f.generation)); err != nil {
		return err
	}
	f.notes = notes
	return nil
}

// restoresRecord is the content of restoresFile after the checksum and the format number.
type restoresRecord struct {
	Generation wire.Generation
	Notes      []groupRestoreNote // sorted by group id
}

type groupRestoreNote struct {
	Group wire.GroupID
	multiraft.RestoreNote
}

var restoresCodec record.Codec

func encode(notes map[wire.GroupID]multiraft.RestoreNote, generation wire.Generation) []byte {
	file := restoresRecord{Generation: generation}
	for _, g := range slices.Sorted(maps.Keys(notes)) {
		file.Notes = append(file.Notes, groupRestoreNote{g, notes[g]})
	}
	return checksum.IEEE.Prepend(restoresCodec.Marshal(&file, restoresFormat))
}

// decode returns the notes in b, or none if they are of another generation.
func decode(b []byte, generation wire.Generation) (map[wire.GroupID]multiraft.RestoreNote, error) {
	body, err := checksum.IEEE.Verify(b)
	if err != nil {
		return nil, err
	}
	var file restoresRecord
	if err := restoresCodec.Unmarshal(body, &file, restoresFormat); err != nil {
		return nil, fmt.Errorf("a later version has written them: %w", err)
	}
	if file.Generation != generation {
		return nil, nil
	}
	notes := map[wire.GroupID]multiraft.RestoreNote{}
	for _, n := range file.Notes {
		notes[n.Group] = n.RestoreNote
	}
	return notes, nil
}
