package read

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"flotilla/internal/format/state"
	"flotilla/internal/sys/fileutil"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

const (
	// ScratchReserve is the space that package mvcc leaves free on any disk.
	ScratchReserve = 48 << 20
	// recordBytes is the overhead of one record (one version of a key) in a keyspace's file. It
	// includes the record's entry in the index, but not its key and value.
	recordBytes = 128
	// These constants estimate a keyspace's real size from its compressed size in the backup. Data
	// usually expands by usualRatio at most. Some data compresses extremely well, so a margin is
	// added: extremeRatio times the compressed size, but at most ampleBytes. For example, 1 MiB in
	// the backup is assumed to fit into about 4 GiB, and 1 GiB into about 32 GiB (see ampleSpace).
	//
	// Only if the disk has less space than that is the real size measured, because measuring
	// downloads the keyspace a second time.
	usualRatio, extremeRatio, ampleBytes = 16, 4096, 16 << 30
)

// Scratch is the temporary disk space in which keyspaces are rebuilt.
type Scratch struct {
	// Dir is empty for the system's temporary directory.
	Dir string
	// FreeSpace, unless it is nil, replaces the query of the file system, in tests.
	FreeSpace func(dir string) (int64, error)
}

func (s Scratch) path() string { return cmp.Or(s.Dir, os.TempDir()) }

func (s Scratch) free(dir string) (int64, error) {
	if s.FreeSpace != nil {
		return s.FreeSpace(dir)
	}
	return fileutil.FreeSpace(dir)
}

// wrapScratchError wraps ErrScratch around an error that says that the disk is full.
func wrapScratchError(err error) error {
	if fileutil.IsDiskFull(err) && !errors.Is(err, contents.ErrScratch) {
		return fmt.Errorf("%w: %w", contents.ErrScratch, err)
	}
	return err
}

// checkSpace fails early if a restore would run out of disk space. The chains are replayed up to m
// one after another, so each must fit into the scratch space. checkSpace returns the scratch space
// that they need.
func (r *Replayer) checkSpace(ctx context.Context, chains []contents.Chain, m contents.Moment) (int64, error) {
	// Create and remove a directory, to check that the scratch space can be written.
	probe, err := os.MkdirTemp(r.Scratch.Dir, "flotilla-restore-")
	if err != nil {
		return 0, fmt.Errorf("%w: %w", contents.ErrScratch, err)
	}

	free, err := r.Scratch.free(probe)
	err = errors.Join(err, os.Remove(probe))
	if err != nil {
		return 0, fmt.Errorf("%w: %w", contents.ErrScratch, err)
	}

	// One object in the bucket may hold pieces of many keyspaces. Cache those objects until this
	// function returns, so that measuring downloads each only once.
	defer r.beginSpool(chains, 0)()

	var largest int64
	for _, c := range chains {
		stored := contents.StoredBytes(c.PiecesUpTo(m))
		need := ScratchReserve + usualRatio*stored
		if free < ampleSpace(stored) {
			need, err = r.measure(ctx, c, m)
			if err != nil {
				return 0, err
			}
		}
		if need > free {
			return 0, fmt.Errorf("%w: keyspace %s needs %d MiB in %s, which has %d MiB free",
				contents.ErrScratch, c.Base.Name, need>>20+1, r.Scratch.path(), free>>20)
		}
		largest = max(largest, need)
	}
	return largest, nil
}

// ampleSpace returns the disk space that is assumed to be enough for a keyspace which takes stored
// bytes in the backup.
func ampleSpace(stored int64) int64 {
	return ScratchReserve + usualRatio*stored + min(extremeRatio*stored, ampleBytes)
}

// measure computes the scratch space of a chain by reading its base and changes without storing
// them. If a piece is damaged or missing, it returns the space up to there without an error,
// because the replay will deal with that piece.
func (r *Replayer) measure(ctx context.Context, c contents.Chain, m contents.Moment) (int64, error) {
	size := measurement{scratch: ScratchReserve}
	err := r.reader.ReadPieces(ctx, c.PiecesUpTo(m), func(e records.Extent, content io.Reader) error {
		if e.Kind == records.KindBase {
			return size.addBase(content)
		}
		err := records.ReadChanges(content, size.addChange)
		// Stop at the chain's last log index, or once the changes pass m.
		if err == nil && (e.To >= c.End.To || contents.Piece{Extent: e}.IsAfter(m)) {
			return contents.ErrStopReading
		}
		return err
	})
	if contents.IsPieceError(err) || contents.IsTransient(err) {
		err = nil
	}
	return size.scratch, err
}

// measurement adds up the scratch space of a chain.
type measurement struct{ scratch int64 }

// addRecord counts one record with the given data.
func (m *measurement) addRecord(data []byte) {
	m.scratch += int64(len(data)) + recordBytes
}

// addBase counts the leases and the records of a base.
func (m *measurement) addBase(content io.Reader) error {
	addLease := func(state.Lease) error {
		m.addRecord(nil)
		return nil
	}
	addKey := func(record state.Record) error {
		m.addRecord(record.KV)
		return nil
	}
	saved, err := state.NewReader(content)
	if err == nil {
		err = saved.Each(addLease, addKey)
	}
	return err
}

// addChange counts one command. It never fails.
func (m *measurement) addChange(c records.Change) error {
	m.addRecord(c.Data)
	return nil
}

// A spool may fill 1/spoolShare of the free space in the directory for temporary files.
const spoolShare = 4

// beginSpool caches packs on disk if several chains are to be read. reserved is the scratch space
// that the caller needs for other files. The caller must call end afterwards.
func (r *Replayer) beginSpool(chains []contents.Chain, reserved int64) (end func()) {
	if len(chains) < 2 {
		return func() {}
	}
	free, _ := r.Scratch.free(r.Scratch.path())
	return r.reader.BeginSpool(r.Scratch.Dir, (free-reserved)/spoolShare)
}
