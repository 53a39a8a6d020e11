package snapshotstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"flotilla/raft/wire"
)

// Scrubbed is the result of a Scrub.
type Scrubbed struct {
	// Snapshots is the number of snapshots that were read, and Bytes the number of their bytes.
	Snapshots int
	Bytes     int64
	// Damaged lists the snapshots that were set aside. The caller must replace those it needs.
	Damaged []Damaged
}

// Damaged identifies a damaged snapshot, and says in Err what is wrong with it.
type Damaged struct {
	Header Header
	Err    error
}

// Scrub reads every complete snapshot in the store, to find damage before the snapshot is needed.
// It sets the damaged ones aside, which means that their files are renamed and taken out of use
// (see SetAside).
//
// Scrub calls pace with the size of each read, so that the caller can limit its speed. pace may
// block: no lock is held, and the snapshot is not deleted meanwhile. A file that cannot be read
// does not keep the others from being verified. Even if Scrub returns an error, its result has what
// it has found.
func (s *Store) Scrub(ctx context.Context, pace func(ctx context.Context, n int) error) (Scrubbed, error) {
	var out Scrubbed
	var readErr error
	for _, id := range s.Groups() {
		for _, h := range s.List(id) {
			err := s.check(ctx, &h, pace, &out)
			switch {
			case errors.Is(err, ErrNotHeld): // it was deleted after it was listed
			case errors.Is(err, ErrCorrupt):
				out.Damaged = append(out.Damaged, Damaged{Header: h, Err: err})
				if err := s.SetAside(h); err != nil && !errors.Is(err, ErrNotHeld) {
					return out, err
				}
			case errors.As(err, new(*fs.PathError)):
				// Remember the first file that could not be read, and go on with the others.
				readErr = cmp.Or(readErr, fmt.Errorf("scrub snapshots: %w", err))
			case err != nil:
				return out, fmt.Errorf("scrub snapshots: %w", err)
			}
		}
	}
	return out, readErr
}

// check verifies the snapshot of h by reading it to its end, and counts it in out.
func (s *Store) check(ctx context.Context, h *Header, pace func(context.Context, int) error, out *Scrubbed) error {
	snap, err := s.Open(h.Group, h.Index)
	if err != nil {
		return err
	}
	defer snap.Close()
	out.Snapshots++
	body, err := snap.Body()
	if err != nil {
		return err
	}
	// Reading the body verifies it. The bytes are only counted for pacing.
	discard := writer(func(p []byte) (int, error) { return len(p), pace(ctx, len(p)) })
	n, err := io.Copy(discard, body)
	out.Bytes += n
	return err
}

// writer adapts a function to io.Writer.
type writer func([]byte) (int, error)

func (w writer) Write(p []byte) (int, error) { return w(p) }

// Finding is one fault that VerifyDir found.
type Finding struct {
	Group wire.GroupID
	Path  string
	Err   error
	// Harmless means that no data is lost: the next start or another transfer repairs the fault.
	Harmless bool
}

// String names group, file and fault.
func (f Finding) String() string {
	text := fmt.Sprintf("group %d: %s: %v", f.Group, f.Path, f.Err)
	if f.Harmless {
		text += " (harmless)"
	}
	return text
}

// VerifyDir reads all complete and partly received snapshots in the data directory dir, and passes
// each fault to report. A snapshot that was set aside earlier is reported as a harmless fault.
// VerifyDir changes nothing, and the directory must not be in use. It returns an error if a file
// cannot be read, but not for damage, nor for a directory without snapshots.
func VerifyDir(dir string, report func(Finding)) error {
	found, err := scanDir(readOnly{}, layout{dir})
	if err != nil {
		return fmt.Errorf("verify snapshots: %w", err)
	}

	for _, f := range found.snaps {
		if f.Err == nil {
			// A checkpoint records how much of a snapshot has been received, and a sealed one says
			// that all has. A complete snapshot has no checkpoint, so pass a sealed one to verify
			// the whole file.
			f.Err = verifyFile(f.Path, &f.Header, checkpoint{state: sealed})
		}
		switch {
		case errors.Is(f.Err, ErrCorrupt):
			report(Finding{Group: f.Group, Path: f.Path, Err: f.Err})
		case f.Err != nil:
			return fmt.Errorf("verify %s: %w", f.Path, f.Err)
		}
	}

	for _, f := range found.setAside {
		report(Finding{
			Group:    f.Group,
			Path:     f.Path,
			Err:      fmt.Errorf("%w: it was set aside", ErrCorrupt),
			Harmless: true,
		})
	}

	// Damage to a partly received snapshot is harmless, because the transfer repeats those chunks.
	// The exception is one whose checkpoint is sealed, which marks it as complete and verified. The
	// next start would publish it as it is.
	for _, f := range found.partials {
		if err := verifyFile(f.partPath, &f.header, f.checkpoint); errors.Is(err, ErrCorrupt) {
			report(Finding{
				Group:    f.header.Group,
				Path:     f.partPath,
				Err:      err,
				Harmless: f.checkpoint.state != sealed,
			})
		} else if err != nil {
			return fmt.Errorf("verify %s: %w", f.partPath, err)
		}
	}
	return nil
}

// verifyFile verifies the file of h: all of it if cp is sealed, and otherwise the chunks up to
// cp's offset.
func verifyFile(path string, h *Header, cp checkpoint) error {
	f, err := readOnly{}.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if cp.state == sealed {
		return verify(fromDisk(f, h), h)
	}
	_, err = endOfIntactChunks(f, h, 0, cp.offset)
	return err
}
