package flotilla

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"flotilla/internal/atomicfile"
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

func encodeRestoreNotes(notes map[GroupID]multiraft.RestoreNote, generation wire.Generation) []byte {
	b := wire.AppendUint(wire.AppendUint(wire.AppendArray(make([]byte, crc32.Size), 3), restoresFormat), uint64(generation))
	b = wire.AppendArray(b, len(notes))
	for _, g := range slices.Sorted(maps.Keys(notes)) {
		n := notes[g]
		b = wire.AppendUint(wire.AppendUint(wire.AppendUint(wire.AppendArray(b, 4), uint64(g)), uint64(n.Index)), uint64(n.Term))
		b = wire.AppendBool(b, n.Partial)
	}
	binary.BigEndian.PutUint32(b, crc32.ChecksumIEEE(b[crc32.Size:]))
	return b
}

// decodeRestoreNotes returns the notes in b, or none if they are of another generation.
func decodeRestoreNotes(b []byte, generation wire.Generation) (map[GroupID]multiraft.RestoreNote, error) {
	if len(b) < crc32.Size || binary.BigEndian.Uint32(b) != crc32.ChecksumIEEE(b[crc32.Size:]) {
		return nil, errors.New("the checksum differs")
	}
	r := wire.NewReader(b[crc32.Size:])
	if r.Array(3); r.Uint() != restoresFormat {
		return nil, errors.New("a later version has written them")
	}
	if wire.Generation(r.Uint()) != generation {
		return nil, nil
	}
	notes := map[GroupID]multiraft.RestoreNote{}
	for range r.ArrayLen(len(b)) {
		r.Array(4)
		g := GroupID(r.Uint())
		notes[g] = multiraft.RestoreNote{Index: Index(r.Uint()), Term: Term(r.Uint()), Partial: r.Bool()}
	}
	if err := r.Done(); err != nil {
		return nil, err
	}
	return notes, nil
}
