package contents

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"filippo.io/age"
	"golang.org/x/sync/errgroup"

	"flotilla/internal/admin/saved"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

const (
	// FetchesAtOnce is the largest number of requests that a reader makes concurrently. A piece of
	// up to maxFetched bytes is downloaded whole, ahead of its use, and a larger one is streamed.
	FetchesAtOnce = 16
	maxFetched    = 4 << 20
	// A read starts again up to rereads times if an object vanished since it was listed. That
	// happens when a node moves the object's content elsewhere meanwhile, by sorting.
	rereads     = 3
	RereadDelay = 200 * time.Millisecond
	// maxPackListings bounds how often the packs are listed again while they keep vanishing.
	maxPackListings = 16
)

// Source says which backup to read.
type Source struct {
	bucket.Location
	// Cluster is the cluster's id in hexadecimal, or a prefix of it. It may be empty if the bucket
	// contains only one cluster.
	Cluster string
	// IdentityFiles names the files with the private keys that decrypt an encrypted backup. The
	// keys are in the format of the encryption tool age.
	IdentityFiles []string
	// TempDir is where the Reader caches packs. The default is the system's temporary directory.
	TempDir string
	// Timeline selects one history of the cluster, if the bucket contains several. It is the id of
	// a Timeline, a prefix of that id, or LatestTimeline. It may be empty if there is only one.
	Timeline string
}

// Reader lists and downloads the objects of one timeline, and caches what it learns of the packs,
// the inventory and the saved catalogs. It needs no running cluster. It is not safe for concurrent
// use, except that several goroutines may read pieces.
type Reader struct {
	Bucket bucket.Bucket
	// Found is the history of the cluster that is read. TimelineID is its id, which appears in the
	// keys and in the objects. marker is the object with the cluster's name, which is fetched to
	// test whether the bucket responds.
	Found      FoundTimeline
	TimelineID wire.ClusterID
	marker     bucket.Object
	Identities []age.Identity
	URL        string
	// Packs holds the sections of the packs that were listed last, by key. Unreadable holds an
	// error for each pack whose index is damaged, belongs to another cluster, or cannot be
	// downloaded. spool, unless nil, caches whole packs in a temporary file.
	Packs      map[string][]records.LocatedSection
	Unreadable map[string]error
	spool      *spool
	// tails, unless nil, holds what was downloaded to read those indexes.
	tails *packTails
	// SortedUpTo is where the last listing of the packs began. With IgnoresSortedUpTo, all packs
	// are listed.
	SortedUpTo        records.SortedUpTo
	IgnoresSortedUpTo bool
	// recordedEnds are the watermarks that were read last. A history that falls short of its own is
	// looked for below the sorted-up-to mark too.
	recordedEnds Watermarks
	// inventory is the last that was read. UsedInventory is set whenever an inventory is used in
	// place of a listing.
	inventory     *Inventory
	UsedInventory bool
	// disordered holds the histories whose times were out of order, by the inventory last used.
	disordered map[records.HistoryID]bool
	// anchors holds the catalogs on which the last ones that were read build, the last used first.
	anchors []readAnchorResult
	// onRead is set by SetProgress.
	onRead io.Writer
}

// SetProgress makes the reader copy the stored bytes that it decodes to w, which must be safe for
// concurrent use. The reader must not be in use.
func (r *Reader) SetProgress(w io.Writer) { r.onRead = w }

// Open finds a cluster's backup. The Reader must be closed.
func Open(ctx context.Context, s Source) (_ *Reader, err error) {
	r := &Reader{URL: s.URL, tails: &packTails{dir: s.TempDir}}
	for _, file := range s.IdentityFiles {
		identities, err := readIdentities(file)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", bucket.ErrLocation, err)
		}
		r.Identities = append(r.Identities, identities...)
	}

	r.Bucket, err = bucket.Open(s.Location, nil)
	if err != nil {
		return nil, err
	}
	if err := r.findCluster(ctx, s); err != nil {
		r.Close()
		return nil, err
	}
	// Retry only from here on, so that a wrong address or key is refused immediately.
	r.Bucket = RetryingBucket{r.Bucket}
	return r, nil
}

func (r *Reader) findCluster(ctx context.Context, s Source) (err error) {
	r.Found, err = ChooseTimeline(ctx, r.Bucket, s)
	r.TimelineID = r.Found.ID
	r.marker = r.Found.nameObject
	return err
}

// Close frees the connections to the bucket, and the temporary files.
func (r *Reader) Close() {
	r.Bucket.Close()
	r.tails.close()
}

// Twin returns a second Reader of the same backup, which may be used while r is busy. It does not
// download the packs again that r read so far. It needs no Close, and ends with r.
func (r *Reader) Twin() *Reader {
	return &Reader{
		Bucket:     r.Bucket,
		Found:      r.Found,
		TimelineID: r.TimelineID,
		marker:     r.marker,
		Identities: r.Identities,
		URL:        r.URL,
		Packs:      r.Packs, // The map is replaced, and never changed, once it is filled.
		tails:      r.tails,
	}
}

// Cluster returns the id of the cluster whose backup this is.
func (r *Reader) Cluster() wire.ClusterID { return r.Found.Cluster }

// Timeline returns the id of the timeline that is read, in hexadecimal.
func (r *Reader) Timeline() string { return r.TimelineID.String() }

// EachKeyspace calls visit with the history of each group that used the given name, or of all
// groups if name is empty. It reads the packs before the folders, so a section that moves meanwhile
// is seen twice instead of being missed.
func (r *Reader) EachKeyspace(ctx context.Context, name string, need Scope, visit func(*History) error) error {
	packs, err := r.ReadPacks(ctx)
	if err != nil {
		return err
	}

	return r.EachWithPacks(ctx, name, need, packs, visit)
}

// EachWithPacks is EachKeyspace once the packs are read.
func (r *Reader) EachWithPacks(
	ctx context.Context,
	name string,
	need Scope,
	packs []bucket.Object,
	visit func(*History) error,
) error {
	packed, ends := r.piecesIn(packs, name), r.newSortedUpToCheck(name)
	// visitWhole adds the sections in packs to a history, and visits it unless it stays empty.
	visitWhole := func(id records.HistoryID, history *History) error {
		history.Pieces = append(history.Pieces, packed[id]...)
		delete(packed, id)
		if err := ends.complete(ctx, id, history); err != nil || len(history.Pieces) == 0 {
			return err
		}
		return visit(history)
	}
	err := r.eachSorted(ctx, name, need, func(history *History) error {
		return visitWhole(history.ID(), history)
	})
	// The groups that are left have sections only in packs, above the sorted-up-to mark or else
	// below it.
	for id := range packed {
		if err == nil {
			err = visitWhole(id, &History{})
		}
	}
	for id := range ends.unseen {
		if err == nil {
			err = visitWhole(id, &History{})
		}
	}
	return err
}

// piecesIn returns the sections of the packs, whose indexes must have been read, by history. name
// selects one keyspace, or all if it is empty.
func (r *Reader) piecesIn(packs []bucket.Object, name string) map[records.HistoryID][]Piece {
	packed := map[records.HistoryID][]Piece{}
	for _, o := range packs {
		sections := r.Packs[o.Key]
		for i := range sections {
			if s := &sections[i]; name == "" || s.Extent.Name == name {
				k := records.HistoryID{Name: s.Extent.Name, Group: s.Extent.Group}
				packed[k] = append(packed[k], Piece{Extent: s.Extent, Object: o, Packed: s})
			}
		}
	}
	return packed
}

// ReadPacks lists the packs, and reads the indexes that it did not read yet. It lists them again if
// one vanishes before it is read, because a purge moves the other keyspaces' sections to a new
// pack.
func (r *Reader) ReadPacks(ctx context.Context) ([]bucket.Object, error) {
	hasVanished := func(o bucket.Object) bool { return r.Packs[o.Key] == nil && r.Unreadable[o.Key] == nil }
	for tries := 0; ; tries++ {
		packs, err := r.readListedPacks(ctx)
		if err != nil || tries == maxPackListings || !slices.ContainsFunc(packs, hasVanished) {
			return packs, err
		}
	}
}

// readListedPacks is ReadPacks with a single listing.
func (r *Reader) readListedPacks(ctx context.Context) ([]bucket.Object, error) {
	packs, err := r.ListUnsortedPacks(ctx)
	if err != nil {
		return nil, err
	}

	known := r.Packs
	r.Packs = map[string][]records.LocatedSection{}
	r.Unreadable = map[string]error{}
	var mu sync.Mutex
	// readCtx ends when the first read fails. guard.Catch turns a panic into an error.
	reading, readCtx := errgroup.WithContext(ctx)
	reading.SetLimit(FetchesAtOnce)
	for _, o := range packs {
		reading.Go(func() error {
			return guard.Catch(func() error {
				sections, err := r.packIndex(readCtx, o, known[o.Key])
				// If the bucket delivers other objects, the failure is this pack's own.
				onlyThisPack := errors.Is(err, ErrUndelivered) && r.bucketResponds(readCtx)
				mu.Lock()
				defer mu.Unlock()
				r.Packs[o.Key] = sections
				return r.notePackError(o.Key, err, onlyThisPack)
			})
		})
	}
	return packs, reading.Wait()
}

// packIndex returns the sections of the pack o. It downloads the pack's index only if cached, the
// result of an earlier call, is nil.
func (r *Reader) packIndex(
	ctx context.Context,
	o bucket.Object,
	cached []records.LocatedSection,
) ([]records.LocatedSection, error) {
	if cached != nil {
		return cached, nil
	}
	sections, err := r.readPackIndex(ctx, o)
	// Tell the caller's progress display of one more object.
	saved.Progress(ctx)(1)
	if errors.Is(err, ErrDamaged) { // The damage may have happened in transit.
		return r.readPackIndex(ctx, o)
	}
	return sections, err
}

// notePackError handles the outcome err of reading a pack's index. A fault of that pack alone is
// recorded in r.Unreadable. The result is an error only if the whole read must end.
func (r *Reader) notePackError(key string, err error, onlyThisPack bool) error {
	switch {
	case errors.Is(err, ErrDamaged) || errors.Is(err, ErrForeign):
		r.Unreadable[key] = &ObjectError{key, err}
	case onlyThisPack:
		r.Unreadable[key] = fmt.Errorf("read %s: %w", key, err)
	case errors.Is(err, bucket.ErrMissing):
	// The pack was sorted or removed since the listing, which is no error.
	case err != nil:
		return fmt.Errorf("read %s: %w", key, err)
	}
	return nil
}

// UnreadableSince returns the error of an unreadable pack that was created at or after ms, a time
// in Unix milliseconds. It returns nil if there is no such pack.
func (r *Reader) UnreadableSince(ms int64) error {
	for key, err := range r.Unreadable {
		if createdAt, _ := records.PackTime(key); createdAt >= ms {
			return err
		}
	}
	return nil
}

// Fetch returns exactly length bytes of an object.
func (r *Reader) Fetch(ctx context.Context, key string, offset, length int64) ([]byte, error) {
	return Fetch(ctx, r.Bucket, key, offset, length)
}

// IndexOf downloads the index of an object, and returns the sections that it lists.
func (r *Reader) IndexOf(ctx context.Context, o bucket.Object) ([]records.LocatedSection, error) {
	return records.ReadIndex(r.TimelineID, o.Size, func(offset, length int64) ([]byte, error) {
		return r.Fetch(ctx, o.Key, offset, length)
	})
}

// OpenedPiece is a piece that is ready to be read. Stored holds the bytes of its sections, or is
// nil if the piece is too large to hold and must be streamed.
type OpenedPiece struct {
	sections []records.LocatedSection
	Stored   []byte
	err      error
}

// OpenPiece finds the sections of a piece, and downloads the piece unless it is larger than
// maxFetched.
func (r *Reader) OpenPiece(ctx context.Context, p Piece) (o OpenedPiece) {
	switch {
	case p.Packed != nil:
		// The piece is one section of a pack, whose index was read already.
		o.sections = []records.LocatedSection{*p.Packed}
		if p.Size() > maxFetched {
			return o
		}
		o.Stored = r.spool.section(ctx, r.Bucket, p.Object, p.Packed)
		if o.Stored == nil {
			o.Stored, o.err = r.tails.fetch(ctx, r.Bucket, p.Object, p.Packed.Offset, p.Packed.Length)
		}
		return o
	case p.Size() > maxFetched || p.Size() == 0:
		// The piece is a whole object. Fetch only its index.
		o.sections, o.err = r.IndexOf(ctx, p.Object)
	default:
		// The piece is a small object. Download it, and read its index from memory.
		o.Stored, o.err = r.Fetch(ctx, p.Object.Key, 0, p.Size())
		if o.err == nil {
			o.sections, o.err = records.ReadIndex(r.TimelineID, p.Size(), func(offset, length int64) ([]byte, error) {
				return o.Stored[offset:][:length], nil
			})
		}
	}

	if o.err == nil && (len(o.sections) == 0 || ExtentOf(o.sections) != p.Extent) {
		o.err = fmt.Errorf("%w: its content does not match its name", ErrForeign)
	}
	return o
}

// ErrStopReading is returned by the callback of ReadPieces to stop early without an error.
var ErrStopReading = errors.New("enough")

// ReadPieces passes the content of each section of the pieces to use, in order, while it prefetches
// the next pieces. use also gets the section's extent, which says what part of which group's
// history the section holds. Checksums are verified afterwards, so whatever use produced is valid
// only if the result is nil.
func (r *Reader) ReadPieces(ctx context.Context, pieces []Piece, use func(records.Extent, io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var fetching sync.WaitGroup
	defer fetching.Wait()
	defer cancel()

	// opened[i] delivers piece i. The list holds an element for each download that was started.
	opened := make([]<-chan OpenedPiece, 0, len(pieces))
	for i, p := range pieces {
		if p.Unusable != nil {
			return p.Unusable
		}
		for len(opened) < min(i+FetchesAtOnce, len(pieces)) {
			next := pieces[len(opened)]
			opened = append(opened, r.prefetch(ctx, &fetching, next))
		}
		err := r.ReadOpened(ctx, p, <-opened[i], use)
		if err == ErrStopReading {
			return nil
		}
		if err != nil {
			return r.Classify(ctx, p, err)
		}
	}
	return nil
}

// prefetch opens p in a goroutine of fetching, and returns a channel that delivers the result.
func (r *Reader) prefetch(ctx context.Context, fetching *sync.WaitGroup, p Piece) <-chan OpenedPiece {
	result := make(chan OpenedPiece, 1)
	fetching.Go(func() {
		err := guard.Catch(func() error {
			result <- r.OpenPiece(ctx, p)
			return nil
		})
		if err != nil {
			result <- OpenedPiece{err: err}
		}
	})
	return result
}

// ReadOpened decodes the sections of p, which was opened as o, and passes their content to use.
func (r *Reader) ReadOpened(
	ctx context.Context,
	p Piece,
	o OpenedPiece,
	use func(records.Extent, io.Reader) error,
) error {
	if o.err != nil {
		return o.err
	}
	var stored io.Reader = bytes.NewReader(o.Stored)
	first := o.sections[0]
	last := o.sections[len(o.sections)-1]
	if o.Stored == nil {
		length := last.Offset + last.Length - first.Offset
		body, err := r.Bucket.Get(ctx, p.Object.Key, first.Offset, length)
		if err != nil {
			return err
		}
		defer body.Close()
		stored = body
	}
	if r.onRead != nil {
		stored = io.TeeReader(stored, r.onRead)
	}

	for _, s := range o.sections {
		// The caller already read the commands up to p.after. Skip such a section without decoding
		// it, because it may be encrypted to another key.
		if s.Extent.Kind == records.KindChanges && s.Extent.To <= p.after {
			if _, err := io.CopyN(io.Discard, stored, s.Length); err != nil {
				return err
			}
			continue
		}
		err := records.DecodeSection(s.Section, stored, r.Identities, func(content io.Reader) error {
			return use(s.Extent, content)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Reread calls do, and repeats it up to rereads times while it fails because an object vanished
// since it was listed, or was garbled in transit.
func Reread(ctx context.Context, do func() error) error {
	for tries := 0; ; tries++ {
		if err := do(); !IsTransient(err) || tries == rereads || syncutil.Sleep(ctx, RereadDelay) != nil {
			return err
		}
	}
}

// IsTransient reports whether a new listing and read may avoid err: an object vanished since it was
// listed, or was garbled in transit.
func IsTransient(err error) bool {
	return errors.Is(err, bucket.ErrMissing) || errors.Is(err, ErrGarbled)
}

// Peek passes the beginning of a piece's content to use. The content is not verified, because the
// checksum covers the whole piece.
func (r *Reader) Peek(ctx context.Context, p Piece, use func(io.Reader)) error {
	err := r.ReadPieces(ctx, []Piece{p}, func(_ records.Extent, content io.Reader) error {
		use(content)
		// Stop the download. This error is filtered out below.
		return context.Canceled
	})
	if errors.Is(err, context.Canceled) {
		return ctx.Err()
	}
	return err
}

// NewReader returns a Reader of a timeline for use on a node, which has no private key to decrypt
// with. The Reader's marker is the object that announces the timeline in the bucket. As long as
// that object can be downloaded, a pack that cannot be downloaded does not fail a listing.
func NewReader(b bucket.Bucket, timeline wire.ClusterID) *Reader {
	return &Reader{
		Bucket:     RetryingBucket{b},
		TimelineID: timeline,
		marker:     bucket.Object{Key: records.ClusterKey(timeline)},
	}
}

// EachGroup calls visit with the pieces of each group, first for the keyspaces and then for the
// other groups. Like a restore, it finds both the sorted pieces and those in packs. need says
// whether it looks for the whole history or only for the pieces of the newest state.
func (r *Reader) EachGroup(ctx context.Context, need Scope, visit func(*History) error) error {
	if err := r.EachKeyspace(ctx, "", need, visit); err != nil {
		return err
	}
	return r.EachSnapshotHistory(ctx, records.GroupsFolder(r.TimelineID), need, visit)
}

// Discard reads a section to its end. As the callback of ReadPieces, it only verifies the
// checksums.
func Discard(_ records.Extent, content io.Reader) error {
	_, err := io.Copy(io.Discard, content)
	return err
}
