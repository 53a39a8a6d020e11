package ship

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/util/byteio"
	"flotilla/internal/util/guard"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// Batch is a set of packs that are sorted together.
type Batch struct {
	// Limit is the most bytes that the spool may hold, but the first pack always fits.
	Limit int64
	// now is the time against which the age of a damaged pack is measured.
	now time.Time
	// Log and reportDamage are told of packs and sections that cannot be read.
	Log          func(string, ...any)
	reportDamage func(contents.PieceID)

	// Spool is the temporary file into which the packs are downloaded. It holds size bytes, in
	// count sections.
	Spool *os.File
	size  int64
	count int
	// Sections are the intact sections of each group. Their offsets refer to the spool.
	Sections map[flotilla.GroupID][]records.LocatedSection
	// ToDelete lists the keys of the packs to delete at the end.
	ToDelete []string
	// damaged are the sections that fail their checksums. Each is uploaded as an object of its own,
	// so that it cannot replace an intact copy, and a restore can report which data is damaged.
	damaged []records.LocatedSection

	// Stored lists the objects that the batch uploaded. mu guards it.
	mu     sync.Mutex
	Stored []contents.Piece
}

// Sort sorts as many of the packs as fit into the batch, and returns the rest. It downloads them,
// uploads their sections to the folders of the keyspaces, adds the new objects to the inventory,
// and only then deletes the packs.
func (b *Batch) Sort(
	ctx context.Context,
	t *local.Target,
	dir string,
	packs []bucket.Object,
) (rest []bucket.Object, err error) {
	b.Spool, err = os.CreateTemp(dir, "backup-spool-")
	if err != nil {
		return nil, err
	}
	defer b.Spool.Close()
	if err := os.Remove(b.Spool.Name()); err != nil {
		return nil, err
	}

	rest, err = b.Download(ctx, t, packs)
	if err != nil {
		return nil, err
	}
	if err := b.Upload(ctx, t); err != nil {
		return nil, err
	}
	if len(b.Stored) > 0 {
		added := contents.NewInventory()
		added.Add(b.Stored...)
		if err := added.Store(ctx, t.Bucket, t.TimelineID); err != nil {
			return nil, err
		}
	}
	return rest, t.Bucket.Delete(ctx, b.ToDelete)
}

// Download adds packs to the batch until it is full, and returns the rest. It skips up to
// maxUndelivered packs that the bucket does not deliver, but fails if no other pack was taken.
func (b *Batch) Download(ctx context.Context, t *local.Target, packs []bucket.Object) (rest []bucket.Object, _ error) {
	b.Sections = map[flotilla.GroupID][]records.LocatedSection{}
	var readErrs []error
	for ; len(packs) > 0 && b.hasRoomFor(packs[0]); packs = packs[1:] {
		err := b.addPack(ctx, t, packs[0])
		onlyThisPack := errors.Is(err, contents.ErrUndelivered) && !errors.Is(err, storage.ErrThrottled)
		if onlyThisPack && len(readErrs) < maxUndelivered {
			b.Log("a pack of the backup cannot be read", "object", packs[0].Key, "error", err)
			readErrs = append(readErrs, fmt.Errorf("%s: %w", packs[0].Key, err))
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", packs[0].Key, err)
		}
	}
	if len(b.ToDelete) == 0 && len(readErrs) > 0 {
		return nil, readErrs[0]
	}
	return packs, nil
}

// Upload stores the batch's sections in the folders of their keyspaces.
func (b *Batch) Upload(ctx context.Context, t *local.Target) error {
	putting, putCtx := errgroup.WithContext(ctx)
	putting.SetLimit(PutsAtOnce)
	for sections := range maps.Values(b.Sections) {
		for _, run := range runsOf(sections) {
			putting.Go(func() error {
				return guard.Catch(func() error { return b.Put(putCtx, t, run) })
			})
		}
	}

	for _, s := range b.damaged {
		putting.Go(func() error {
			return guard.Catch(func() error { return b.Put(putCtx, t, []records.LocatedSection{s}) })
		})
	}
	return putting.Wait()
}

// hasRoomFor reports whether a pack fits into the batch. The first pack always fits.
func (b *Batch) hasRoomFor(o bucket.Object) bool {
	return b.size == 0 || (b.size+o.Size <= b.Limit && b.count < maxSpoolSections)
}

// addPack downloads a pack into the batch. A pack that cannot be decoded is skipped. It stays in
// the bucket for the retention period, so that a restore can report it as damaged.
func (b *Batch) addPack(ctx context.Context, t *local.Target, o bucket.Object) error {
	sections, bad, err := b.downloadPack(ctx, t, o)
	if len(bad) > 0 || errors.Is(err, contents.ErrDamaged) {
		// The damage may have happened in transit.
		sections, bad, err = b.downloadPack(ctx, t, o)
	}
	if errors.Is(err, bucket.ErrMissing) { // An earlier coordinator has just sorted the pack.
		return nil
	}

	for _, s := range bad {
		b.reportDamage(contents.PieceID{Key: o.Key, Offset: s.Offset})
	}
	createdAt, _ := records.PackTime(o.Key)
	pastRetention := b.now.Sub(time.UnixMilli(createdAt)) > t.Keep()
	// A pack with a bad section counts as unreadable during the retention period. After that it is
	// sorted and not just deleted, because its intact sections may be bases that are still needed.
	if len(bad) > 0 && !pastRetention {
		err = fmt.Errorf("%w: a section fails its checksum", contents.ErrDamaged)
	}
	isArchived := errors.Is(err, storage.ErrArchived)
	if isArchived || errors.Is(err, contents.ErrDamaged) || errors.Is(err, contents.ErrForeign) {
		b.Log("a pack of the backup cannot be read", "object", o.Key, "error", err)
		// An archived pack is intact, and may contain a base that is still needed. It stays until
		// the operator restores it in the bucket.
		if pastRetention && !isArchived {
			b.ToDelete = append(b.ToDelete, o.Key)
		}
		return nil
	} else if err != nil {
		return err
	}

	for _, s := range sections {
		if slices.ContainsFunc(bad, func(x records.LocatedSection) bool { return x.Offset == s.Offset }) {
			// An object's key contains the time Last. Change that time, so that this object cannot
			// overwrite an intact copy.
			s.Extent.Last++
			s.Offset += b.size
			b.damaged = append(b.damaged, s)
			continue
		}
		s.Offset += b.size
		b.Sections[s.Extent.Group] = append(b.Sections[s.Extent.Group], s)
	}

	b.size += o.Size
	b.count += len(sections)
	b.ToDelete = append(b.ToDelete, o.Key)
	return nil
}

// downloadPack downloads a pack to the end of the spool. It returns all sections of the pack, and
// in bad the ones with a wrong checksum.
func (b *Batch) downloadPack(
	ctx context.Context,
	t *local.Target,
	o bucket.Object,
) (sections, bad []records.LocatedSection, err error) {
	end := io.NewOffsetWriter(b.Spool, b.size)
	if err := contents.CopyObject(ctx, end, contents.RetryingBucket{Bucket: t.Bucket}, o); err != nil {
		return nil, nil, err
	}
	sections, err = records.ReadIndex(t.TimelineID, o.Size, func(offset, length int64) ([]byte, error) {
		content := make([]byte, length)
		_, err := b.Spool.ReadAt(content, b.size+offset)
		return content, err
	})
	if err == nil {
		bad, err = contents.BadSectionsIn(io.NewSectionReader(b.Spool, b.size, o.Size), sections)
	}
	return sections, bad, err
}

// Put copies the sections of run from the spool into one new object in their keyspace's folder. It
// verifies the upload, because the packs are deleted afterwards.
func (b *Batch) Put(ctx context.Context, t *local.Target, run []records.LocatedSection) error {
	e := run[0].Extent
	if (e.Kind != records.KindBase && e.Kind != records.KindChanges) || catalog.CheckKeyspaceName(e.Name) != nil {
		// Check the name, because it becomes part of a path.
		return fmt.Errorf("a pack contains an invalid section: kind %d, keyspace %.64q", e.Kind, e.Name)
	}

	key := contents.ExtentOf(run).Key(t.TimelineID)
	var written byteio.CountingWriter
	verifying := contents.VerifyingBucket{Bucket: contents.RetryingBucket{Bucket: t.Bucket}}
	err := contents.PutObject(ctx, verifying, key, t.Writer(), func(w *records.ObjectWriter) error {
		// Insert the counter between w and its output, to learn the object's size.
		written.To, w.Out = w.Out, &written
		for _, s := range run {
			if err := w.AddEncoded(s.Section, io.NewSectionReader(b.Spool, s.Offset, s.Length)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.Stored = append(b.Stored, contents.Piece{
		Extent: contents.ExtentOf(run),
		Object: bucket.Object{Key: key, Size: written.N},
	})
	return nil
}
