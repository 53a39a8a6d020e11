package contents

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// ErrGarbled says that a piece failed its checksum once, and passed when it was fetched again. The
// caller starts its read again.
var ErrGarbled = errors.New("it was corrupted in transit")

// PieceID identifies a piece. Offset is the offset of its section in a pack, or -1 for a whole
// object.
type PieceID struct {
	Key    string
	Offset int64
}

// ID returns the id of p.
func (p *Piece) ID() PieceID {
	if p.Packed != nil {
		return PieceID{p.Object.Key, p.Packed.Offset}
	}
	return PieceID{p.Object.Key, -1}
}

// PieceError says that one piece is unusable, while the rest of the backup may be fine. A restore
// then looks for a way around that piece (see fallback in package read).
//
// When the read of a piece fails, Classify decides between three outcomes:
//
//   - A *PieceError, if the piece is damaged, does not belong to this backup (ErrForeign), or
//     cannot be decrypted (ErrKey). It is also the outcome if the bucket delivers other objects but
//     not this one.
//   - A plain *ObjectError, if the object is missing or the backup mixes two histories (ErrMixed).
//   - Any other error, if the backup is not known to be at fault, as during an outage of
//     the bucket.
//
// An object consists of sections, each with a checksum, and of an index that lists them. So the
// damage can often be narrowed down to single sections.
type PieceError struct {
	error
	Piece PieceID
	// Bad lists the unusable sections of the piece, and intact lists the others. Each section is
	// represented as a piece of its own. If the damage was not narrowed down, Bad holds the whole
	// piece.
	Bad, Intact []Piece
}

// Unwrap returns the cause. That is an *ObjectError, except for a piece that could not be
// downloaded.
func (f *PieceError) Unwrap() error { return f.error }

// IsPieceError reports whether err wraps a *PieceError.
func IsPieceError(err error) bool { return errors.As(err, new(*PieceError)) }

// IsUnsound reports whether an error of a Reader is due to damaged or missing data in the backup.
// Besides an unusable object, these cases count:
//   - ErrNoMoment: the backup does not contain the keyspace, or the requested point in time.
//   - ErrDiffers: replaying the backup gives another hash than the keyspace had.
//   - records.ErrChanges: the stored commands cannot be read.
//
// Any other error may be transient, or local to this machine.
func IsUnsound(err error) bool {
	return errors.As(err, new(*ObjectError)) ||
		errors.Is(err, ErrNoMoment) ||
		errors.Is(err, ErrDiffers) ||
		errors.Is(err, records.ErrChanges)
}

// Classify takes the error with which reading p failed. It returns a *PieceError if the piece
// itself is the cause, and another error otherwise.
func (r *Reader) Classify(ctx context.Context, p Piece, err error) error {
	failure := &PieceError{error: &ObjectError{p.Object.Key, err}, Piece: p.ID(), Bad: []Piece{p}}
	switch {
	case IsPieceError(err) || errors.As(err, new(*ObjectError)):
		// The error is already classified. It concerns another piece: a base that was read while p
		// was being read.
		return err
	case errors.Is(err, bucket.ErrMissing) || errors.Is(err, ErrMixed):
		// These give a plain *ObjectError, so that the caller does not look for a way around
		// the piece.
		return failure.error
	case errors.Is(err, ErrDamaged):
		return r.confirmDamage(ctx, p, failure)
	case errors.Is(err, ErrForeign) || errors.Is(err, ErrKey):
		return failure
	}

	failure.error = fmt.Errorf("read %s: %w", p.Object.Key, err)
	// ErrUndelivered means that the download failed. The piece is blamed for that only if the
	// bucket works otherwise.
	if errors.Is(err, ErrUndelivered) && r.bucketResponds(ctx) {
		return failure
	}
	return failure.error
}

// bucketResponds reports whether the bucket as a whole works. It downloads one byte of r.marker,
// the object that marks the cluster's folder. The reply that this object is archived also shows
// that the bucket works.
//
// If the bucket works, a failed download of another object is a problem of that object, such as a
// bad sector.
func (r *Reader) bucketResponds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, maxBackoff)
	defer cancel()
	_, err := r.Fetch(ctx, r.marker.Key, 0, 1)
	return err == nil || errors.Is(err, storage.ErrArchived)
}

// confirmDamage downloads a piece that seems damaged again, and compares the checksum of each
// section. It returns failure with the sections sorted into failure.Bad and failure.Intact. If no
// section is damaged, it returns ErrGarbled.
func (r *Reader) confirmDamage(ctx context.Context, p Piece, failure *PieceError) (err error) {
	// Bypass the local cache of packs, whose copy may be the damaged one.
	r.spool.forget(p.Object.Key)
	r.tails.forget(p.Object)
	var sections, bad []records.LocatedSection
	if p.Packed != nil {
		sections = []records.LocatedSection{*p.Packed}
	} else {
		sections, err = r.IndexOf(ctx, p.Object)
	}
	if err == nil {
		bad, err = BadSections(ctx, r.Bucket, p.Object.Key, sections)
	}

	switch {
	case errors.Is(err, ErrDamaged):
		return failure
	case err != nil:
		return r.Classify(ctx, p, err)
	case len(bad) == 0 && errors.Is(failure, ErrHole):
		// The checksums are right, but commands are missing between two sections (ErrHole). Another
		// download would not change that.
		return failure
	case len(bad) == 0:
		return fmt.Errorf("read %s: %w", p.Object.Key, ErrGarbled)
	}

	failure.Bad = nil
	for _, s := range sections {
		part := Piece{Extent: s.Extent, Object: p.Object, Packed: &s}
		if slices.ContainsFunc(bad, func(b records.LocatedSection) bool { return b.Offset == s.Offset }) {
			failure.Bad = append(failure.Bad, part)
		} else {
			failure.Intact = append(failure.Intact, part)
		}
	}
	return failure
}

// BadSections downloads adjacent sections of the object with the name key, and returns those with a
// wrong checksum. The checksums cover the stored bytes, so nothing needs to be decrypted.
func BadSections(
	ctx context.Context,
	b bucket.Bucket,
	key string,
	sections []records.LocatedSection,
) ([]records.LocatedSection, error) {
	if len(sections) == 0 {
		return nil, nil
	}
	first, last := sections[0], sections[len(sections)-1]
	body, err := b.Get(ctx, key, first.Offset, last.Offset+last.Length-first.Offset)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return BadSectionsIn(body, sections)
}

// BadSectionsIn is like BadSections, but reads the bytes of the sections from stored.
func BadSectionsIn(stored io.Reader, sections []records.LocatedSection) (bad []records.LocatedSection, _ error) {
	for _, s := range sections {
		sum := sha256.New()
		if _, err := io.CopyN(sum, stored, s.Length); err != nil {
			return nil, err
		}
		if [32]byte(sum.Sum(nil)) != s.Sum {
			bad = append(bad, s)
		}
	}
	return bad, nil
}

// ErrHole means that commands are missing between two sections of an object, although the checksums
// of the sections are right.
var ErrHole = fmt.Errorf("%w: it is missing the commands", ErrDamaged)

// ErrDiffers says that the commands in a backup do not lead to the state that the keyspace had.
var ErrDiffers = errors.New("the hashes differ")

// ErrScratch says that Source.TempDir cannot be written, or is too small for a keyspace.
var ErrScratch = errors.New("not enough temporary disk space")
