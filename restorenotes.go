package flotilla

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"flotilla/internal/atomicfile"
	"flotilla/internal/record"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// restoresFile holds the node's multiraft.RestoreNotes. It has the CRC-32 of the rest, then the array [format, generation, notes]
// in which each note is [group, index, term, partial]. The generation keeps a directory that was emptied from using earlier notes.
const (
	restoresFile   = "restores"
	restoresFormat = 1
)

// restoreNotes keeps the term beside the index that a Durable machine has restored. The machine cannot, since Restore is not told
// the term. A note is dropped once the log has moved past it, so the file stays small. The methods are safe for concurrent use.
type restoreNotes struct {
	path       string
	generation wire.Generation
	log        interface {
		State(GroupID) (wire.GroupState, bool)
	}

	mu    sync.Mutex // held while the file is written
	notes map[GroupID]multiraft.RestoreNote
}

// openRestoreNotes reads the file. Notes only guard against a second fault, so a node starts without those of a damaged file.
func (h *Host) openRestoreNotes() error {
	h.restores = &restoreNotes{path: filepath.Join(h.cfg.Dir, restoresFile), generation: h.identity.Generation, log: h.store}
	b, err := os.ReadFile(h.restores.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	if h.restores.notes, err = decodeRestoreNotes(b, h.identity.Generation); err != nil {
		h.log.Warn("the notes of restored snapshots are not used", "file", h.restores.path, "error", err)
	}
	return nil
}

func (r *restoreNotes) of(id GroupID) multiraft.RestoreNote {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.notes[id]
}

// store implements multiraft.Config.NoteRestore.
func (r *restoreNotes) store(id GroupID, note multiraft.RestoreNote) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	notes := map[GroupID]multiraft.RestoreNote{id: note}
	for g, n := range r.notes {
		if state, held := r.log.State(g); g != id && held && (n.Partial || state.First <= n.Index) {
			notes[g] = n
		}
	}
	if err := atomicfile.Write(r.path, encodeRestoreNotes(notes, r.generation)); err != nil {
		return err
	}
	r.notes = notes
	return nil
}

// restoresRecord is what restoresFile has after its format.
type restoresRecord struct {
	Generation wire.Generation
	Notes      []groupRestoreNote // by rising groups
}

type groupRestoreNote struct {
	Group GroupID
	multiraft.RestoreNote
}

var restoresCodec record.Codec

func encodeRestoreNotes(notes map[GroupID]multiraft.RestoreNote, generation wire.Generation) []byte {
	file := restoresRecord{Generation: generation}
	for _, g := range slices.Sorted(maps.Keys(notes)) {
		file.Notes = append(file.Notes, groupRestoreNote{g, notes[g]})
	}
	b := restoresCodec.Append(make([]byte, crc32.Size), &file, restoresFormat)
	binary.BigEndian.PutUint32(b, crc32.ChecksumIEEE(b[crc32.Size:]))
	return b
}

// decodeRestoreNotes returns the notes in b, or none if they are of another generation.
func decodeRestoreNotes(b []byte, generation wire.Generation) (map[GroupID]multiraft.RestoreNote, error) {
	if len(b) < crc32.Size || binary.BigEndian.Uint32(b) != crc32.ChecksumIEEE(b[crc32.Size:]) {
		return nil, errors.New("the checksum differs")
	}
	var file restoresRecord
	if err := restoresCodec.Unmarshal(b[crc32.Size:], &file, restoresFormat); err != nil {
		return nil, fmt.Errorf("a later version has written them: %w", err)
	}
	if file.Generation != generation {
		return nil, nil
	}
	notes := map[GroupID]multiraft.RestoreNote{}
	for _, n := range file.Notes {
		notes[n.Group] = n.RestoreNote
	}
	return notes, nil
}
