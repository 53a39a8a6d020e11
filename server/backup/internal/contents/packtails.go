package contents

import (
	"context"
	"io"
	"os"
	"slices"
	"sync"

	"flotilla/internal/sys/fileutil"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// The tails of packs may fill maxTailsBytes, and 1/tailsShare of the free temporary disk space.
// That is enough for the packs of an hour.
const maxTailsBytes, tailsShare = 256 << 20, 16

// packTails keeps what a command downloaded of the packs to read their indexes. That is the end of
// each pack, and all of a small one. A restore then downloads only the rest, so that no byte of a
// pack is fetched twice.
//
// The tails lie in a temporary file. They only save requests: whatever they do not contain is
// fetched from the bucket, so the file's errors are not reported. A nil packTails keeps nothing. It
// is safe for concurrent use.
type packTails struct {
	// dir is where the file is created, when the first tail is kept.
	dir    string
	create sync.Once
	file   *os.File

	mu          sync.Mutex
	size, limit int64
	of          map[bucket.Object]keptTail
}

// keptTail says that the last length bytes of a pack are in the file at offset.
type keptTail struct{ offset, length int64 }

// get returns the kept tail of the pack o, which may be empty.
func (t *packTails) get(o bucket.Object) *io.SectionReader {
	var kept keptTail
	if t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		kept = t.of[o]
	}
	if kept.length == 0 {
		return io.NewSectionReader(nil, 0, 0)
	}
	return io.NewSectionReader(t.file, kept.offset, kept.length)
}

// keep stores the last bytes of the pack o, if there is room.
func (t *packTails) keep(o bucket.Object, tail []byte) {
	if t == nil {
		return
	}
	t.create.Do(t.createFile)
	t.mu.Lock()
	defer t.mu.Unlock()
	length := int64(len(tail))
	if t.size+length > t.limit {
		return
	}
	if _, err := t.file.WriteAt(tail, t.size); err == nil {
		t.of[o] = keptTail{t.size, length}
		t.size += length
	}
}

// createFile leaves t.limit at 0 if it fails.
func (t *packTails) createFile() {
	file, err := os.CreateTemp(t.dir, "flotilla-packs-")
	if err != nil {
		return
	}
	free, _ := fileutil.FreeSpace(file.Name())
	_ = os.Remove(file.Name()) // Unlink the file now, so that a killed process leaves nothing.

	t.mu.Lock()
	defer t.mu.Unlock()
	t.file, t.limit, t.of = file, min(maxTailsBytes, free/tailsShare), map[bucket.Object]keptTail{}
}

// forget drops the tail of a pack, which may be wrong.
func (t *packTails) forget(o bucket.Object) {
	if t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.of, o)
	}
}

func (t *packTails) close() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.file != nil {
		_ = t.file.Close() // The content is not needed again.
	}
	t.limit, t.of = 0, nil
}

// fetch returns length bytes of the pack o. It downloads those that precede the kept tail.
func (t *packTails) fetch(ctx context.Context, b bucket.Bucket, o bucket.Object, offset, length int64) ([]byte, error) {
	tail := t.get(o)
	tailAt := o.Size - tail.Size()
	// The bytes from offset to split are downloaded, and those from split to end are kept.
	end := offset + length
	split := min(max(offset, tailAt), end)
	kept := make([]byte, end-split)
	if len(kept) > 0 {
		if _, err := tail.ReadAt(kept, split-tailAt); err != nil {
			return Fetch(ctx, b, o.Key, offset, length)
		}
	}
	if split == offset {
		return kept, nil
	}
	head, err := Fetch(ctx, b, o.Key, offset, split-offset)
	return append(head, kept...), err
}

// copyTo writes the whole pack o to w.
func (t *packTails) copyTo(ctx context.Context, w io.Writer, b bucket.Bucket, o bucket.Object) error {
	tail := t.get(o)
	if head := o.Size - tail.Size(); head > 0 {
		if err := CopyObject(ctx, w, b, bucket.Object{Key: o.Key, Size: head}); err != nil {
			return err
		}
	}
	_, err := io.CopyN(w, tail, tail.Size())
	return err
}

// readPackIndex downloads the index of the pack o, and keeps what it downloaded if the index is
// intact.
func (r *Reader) readPackIndex(ctx context.Context, o bucket.Object) ([]records.LocatedSection, error) {
	// tail holds the last bytes of the pack. records.ReadIndex asks for those first, and then
	// perhaps for a long index that reaches into them.
	var tail []byte
	sections, err := records.ReadIndex(r.TimelineID, o.Size, func(offset, length int64) ([]byte, error) {
		more, err := r.Fetch(ctx, o.Key, offset, o.Size-int64(len(tail))-offset)
		if err != nil {
			return nil, err
		}
		tail = slices.Concat(more, tail)
		return tail[:length], nil
	})
	if err == nil {
		r.tails.keep(o, tail)
	}
	return sections, err
}
