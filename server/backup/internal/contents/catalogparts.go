package contents

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// From upgrade level 11 on, a saved catalog may need other objects than its own
// (DESIGN.md#saved-catalogs). These are the terms:
//   - A whole catalog is a snapshot file of group 0.
//   - A diff says how to make that file from the file of an earlier catalog, its anchor.
//   - A spare is a second object with the same content. Each anchor has one.
//   - A run is a whole catalog, with the diffs that build on it, directly or not. Each of its keys
//     contains the index of that whole catalog as its From. So a listing shows what builds on what.
//
// ReadCatalogFile is the only reader of these objects' content, and KeepAnchors is the only rule
// for which of them must be kept.

// IsDiff reports whether p is a catalog that is stored as a diff.
func (p *Piece) IsDiff() bool {
	return p.Kind == records.KindSnapshot && p.Group == wire.MetadataGroup && 0 < p.From && p.From < p.To
}

// HasSpare reports whether a second object stores the same catalog.
func (p *Piece) HasSpare() bool { return p.Spare.Key != "" }

// SpareOf returns the extent of the spare of e. It sorts just before e.
func SpareOf(e records.Extent) records.Extent {
	e.First--
	return e
}

// SparePiece returns the spare of p as a piece of its own.
func (p *Piece) SparePiece() Piece { return Piece{Extent: SpareOf(p.Extent), Object: p.Spare} }

// WithSparesFolded returns one piece for each catalog among the sorted snapshots of group 0. A
// spare whose other object is missing stands for that one.
func WithSparesFolded(snapshots []Piece) (catalogs []Piece) {
	for _, p := range snapshots {
		if last := LastPiece(catalogs); len(catalogs) > 0 && last.Extent == SpareOf(p.Extent) {
			p.Spare = last.Object
			catalogs = catalogs[:len(catalogs)-1]
		}
		catalogs = append(catalogs, p)
	}
	return catalogs
}

// KeepAnchors corrects expired, which says which of the sorted snapshots of a group may go. For
// each diff that stays, it keeps everything from the beginning of its run. That is more than its
// anchors, but readers take a gap for a loss (see CheckNoneLostBetween).
func KeepAnchors(snapshots []Piece, expired []bool) {
	neededFrom := wire.Index(math.MaxUint64)
	for i, p := range slices.Backward(snapshots) {
		// The last diff of the run before may have the same index as the whole catalog.
		if p.To > neededFrom || (p.To == neededFrom && !p.IsDiff()) {
			expired[i] = false
		}
		if !expired[i] && p.IsDiff() {
			neededFrom = min(neededFrom, p.From)
		}
	}
}

// catalogFile is the snapshot file of a saved catalog.
type catalogFile struct {
	Content []byte
	// previous is the index of the catalog that was saved before this one, or 0 if that is unknown.
	previous wire.Index
	// parts lists all objects that can contribute to it: its own, and its anchors'.
	parts []Piece
}

// ReadCatalogFile returns the whole file of the catalog p, however that is stored. The caller must
// not change the result.
func (r *Reader) ReadCatalogFile(ctx context.Context, p Piece) (f catalogFile, _ error) {
	read := func(_ records.Extent, content io.Reader) (err error) {
		f.previous = records.ParentHashIn(content).PreviousCatalog()
		f.Content, err = io.ReadAll(io.LimitReader(content, records.MaxCatalogBytes))
		return err
	}
	f.parts = []Piece{p}
	err := r.ReadPieces(ctx, []Piece{p}, read)
	if p.HasSpare() {
		f.parts = append(f.parts, p.SparePiece())
		if IsFaultOfObject(err) {
			// If the spare is at fault too, the first error is the one to report.
			if again := r.ReadPieces(ctx, f.parts[1:], read); !IsFaultOfObject(again) {
				err = again
			}
		}
	}
	if err != nil || !p.IsDiff() {
		return f, err
	}

	unusable := func(cause error) error {
		return &PieceError{error: &ObjectError{p.Object.Key, cause}, Piece: p.ID(), Bad: []Piece{p}}
	}
	diff, err := records.DecodeCatalogDiff(f.Content)
	if err != nil {
		return f, unusable(err)
	}
	// The indexes fall from each diff to its anchor, so the recursion ends.
	if diff.Anchor.From != p.From || diff.Anchor.To >= p.To {
		return f, unusable(fmt.Errorf("%w: its content does not match its name", ErrForeign))
	}
	anchor, err := r.readAnchor(ctx, diff)
	if err != nil {
		return f, err
	}
	f.parts = append(f.parts, anchor.parts...)
	f.Content, err = diff.Apply(anchor.Content)
	if err != nil {
		return f, unusable(err)
	}
	return f, nil
}

// IsFaultOfObject reports whether err says that one object is missing or unusable, so that another
// with the same content may serve.
func IsFaultOfObject(err error) bool {
	return (IsPieceError(err) && !errors.Is(err, ErrKey)) || errors.Is(err, bucket.ErrMissing)
}

// readAnchorResult is the outcome of reading the anchor with a key.
type readAnchorResult struct {
	key  string
	file catalogFile
	err  error
}

// MaxAnchors is how many catalogs a diff builds on at most, directly or not. Each costs a reader
// one download, and the coordinator the memory for one catalog.
const MaxAnchors = 3

// readAnchor returns the file on which diff builds. It remembers the anchors that were used last,
// because neighbouring catalogs share theirs. That includes the faults, or else a search for the
// last usable catalog would download a damaged anchor for each diff of its run.
func (r *Reader) readAnchor(ctx context.Context, diff records.CatalogDiff) (catalogFile, error) {
	catalogs := records.HistoryID{Group: wire.MetadataGroup}
	p := pieceOf(r.TimelineID, catalogs, diff.Anchor)
	p.Spare = pieceOf(r.TimelineID, catalogs, diff.Spare).Object

	read := readAnchorResult{key: p.Object.Key}
	if i := slices.IndexFunc(r.anchors, func(a readAnchorResult) bool { return a.key == read.key }); i >= 0 {
		read = r.anchors[i]
		r.anchors = slices.Delete(r.anchors, i, i+1)
	} else {
		read.file, read.err = r.ReadCatalogFile(ctx, p)
		if errors.Is(read.err, bucket.ErrMissing) {
			// A missing object usually means that the listing is outdated. Here it is a loss.
			//
			// Gap: the retention cannot remove a run at one stroke. A verification that lists
			// the folder meanwhile reports the rest of that run.
			read.err = &PieceError{error: &ObjectError{read.key, errAnchorLost}}
		}
	}
	if read.err == nil || IsPieceError(read.err) {
		r.anchors = slices.Insert(r.anchors[:min(len(r.anchors), 2*MaxAnchors)], 0, read)
	}
	return read.file, read.err
}

var errAnchorLost = errors.New("it is missing from the backup, and later catalogs build on it")

// CheckParts returns the fault of one of the parts of a catalog that could be read. The catalog
// then depends on a single object.
func (r *Reader) CheckParts(ctx context.Context, parts []Piece) error {
	if len(parts) == 1 {
		return nil
	}
	for _, p := range parts {
		err := r.ReadPieces(ctx, []Piece{p}, Discard)
		if IsFaultOfObject(err) {
			return fmt.Errorf("%w; the catalog can be restored without it", err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// IsIntact reports whether an object can be downloaded, and has the right checksums. It fails only
// if the bucket does.
func (r *Reader) IsIntact(ctx context.Context, o bucket.Object) (bool, error) {
	var bad []records.LocatedSection
	sections, err := r.IndexOf(ctx, o)
	if err == nil {
		bad, err = BadSections(ctx, r.Bucket, o.Key, sections)
	}
	for _, fault := range []error{ErrDamaged, ErrForeign, bucket.ErrMissing, storage.ErrArchived} {
		if errors.Is(err, fault) {
			return false, nil
		}
	}
	if errors.Is(err, ErrUndelivered) && !errors.Is(err, storage.ErrThrottled) && r.bucketResponds(ctx) {
		return false, nil
	}
	return err == nil && len(bad) == 0, err
}
