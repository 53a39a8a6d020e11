package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla/server/backup/bucket"
)

// errGarbled says that bytes had a wrong checksum once, and the right one when they were fetched
// again. The reading begins again.
var errGarbled = errors.New("it was corrupted in transit")

// pieceID tells pieces apart. offset is that of a section, or -1 for a whole object.
type pieceID struct {
	key    string
	offset int64
}

func (p *piece) id() pieceID {
	if p.packed != nil {
		return pieceID{p.object.Key, p.packed.offset}
	}
	return pieceID{p.object.Key, -1}
}

// pieceError is the error of a piece that cannot be used, while others may be.
type pieceError struct {
	error
	piece pieceID
	// bad and intact are the sections of the piece. Without a readable index, bad is the
	// piece itself.
	bad, intact []piece
}

// Unwrap returns the cause, which is an *ObjectError unless the bucket has not delivered the piece.
func (f *pieceError) Unwrap() error { return f.error }

func isPieceError(err error) bool { return errors.As(err, new(*pieceError)) }

// IsUnsound reports whether an error of a Reader is due to damaged or missing data in the backup.
// Any other error may be transient, or local to this machine.
func IsUnsound(err error) bool {
	return errors.As(err, new(*ObjectError)) ||
		errors.Is(err, ErrNoMoment) ||
		errors.Is(err, ErrDiffers) ||
		errors.Is(err, errChanges)
}

// classify classifies err, with which reading p has ended. It returns a *pieceError if the piece
// itself is the cause, and otherwise another error.
func (r *Reader) classify(ctx context.Context, p piece, err error) error {
	f := &pieceError{error: &ObjectError{p.object.Key, err}, piece: p.id(), bad: []piece{p}}
	switch {
	case isPieceError(err) || errors.As(err, new(*ObjectError)):
		// of a base that was read meanwhile
		return err
	case errors.Is(err, bucket.ErrMissing) || errors.Is(err, ErrMixed):
		return f.error
	case errors.Is(err, ErrDamaged):
		return r.confirmDamage(ctx, p, f)
	case errors.Is(err, ErrForeign) || errors.Is(err, ErrKey):
		return f
	}

	f.error = fmt.Errorf("read %s: %w", p.object.Key, err)
	if errors.Is(err, errUndelivered) && r.bucketResponds(ctx) {
		return f
	}
	return f.error
}

// bucketResponds reports whether the bucket delivers other objects. If so, one that it does not
// deliver may lie on a bad sector.
func (r *Reader) bucketResponds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, maxBackoff)
	defer cancel()
	_, err := r.fetch(ctx, r.marker.Key, 0, 1)
	return err == nil
}

// confirmDamage fetches a piece again that seems damaged, and finds out which of its sections are.
func (r *Reader) confirmDamage(ctx context.Context, p piece, f *pieceError) (err error) {
	r.spool.forget(p.object.Key)
	var sections, bad []locatedSection
	if p.packed != nil {
		sections = []locatedSection{*p.packed}
	} else {
		sections, err = r.indexOf(ctx, p.object)
	}
	if err == nil {
		bad, err = badSections(ctx, r.bucket, p.object.Key, sections)
	}

	switch {
	case errors.Is(err, ErrDamaged):
		return f
	case err != nil:
		return r.classify(ctx, p, err)
	case len(bad) == 0 && errors.Is(f, errHole):
		return f
	case len(bad) == 0:
		return fmt.Errorf("read %s: %w", p.object.Key, errGarbled)
	}

	f.bad = nil
	for _, s := range sections {
		part := piece{extent: s.Extent, object: p.object, packed: &s}
		if slices.ContainsFunc(bad, func(b locatedSection) bool { return b.offset == s.offset }) {
			f.bad = append(f.bad, part)
		} else {
			f.intact = append(f.intact, part)
		}
	}
	return f
}

// badSections downloads adjacent sections of an object, and returns those with a wrong checksum. It
// needs no key.
func badSections(
	ctx context.Context,
	b bucket.Bucket,
	key string,
	sections []locatedSection,
) ([]locatedSection, error) {
	if len(sections) == 0 {
		return nil, nil
	}
	first, last := sections[0], sections[len(sections)-1]
	body, err := b.Get(ctx, key, first.offset, last.offset+last.Length-first.offset)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return badSectionsIn(body, sections)
}

// badSectionsIn is badSections for a reader of the stored bytes.
func badSectionsIn(stored io.Reader, sections []locatedSection) (bad []locatedSection, _ error) {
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
