package pagecache

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
)

// RefreshFile repairs the first size bytes of the file at path from the page cache, chunk by chunk,
// as Refresh does. The file may be in use. It is not an error if the file is gone.
//
// A disk can damage bytes of which the page cache still has a good copy. Ordinary reads return that
// copy, so the damage would show only once the cache drops it. RefreshFile reads each chunk both
// from the cache and directly from the disk, and writes the cached bytes again where the two
// differ. The file's "owner" is the code that has it open and writes to it.
//
// exclude, if not nil, keeps the file's writers out until release is called. It is called only for
// a chunk that seems to differ. wait is called with the size of each chunk, and may sleep to limit
// the rate.
func RefreshFile(
	path string,
	size int64,
	exclude func() (release func()),
	wait func(bytes int) error,
) (rewritten bool, _ error) {
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return false, err
	}

	size = min(size, info.Size())
	r := NewUncachedReader(file, path)
	cached := make([]byte, min(size, chunkBytes))
	for at := int64(0); at < size; at += chunkBytes {
		n := int(min(size-at, chunkBytes))
		chunkRewritten, err := r.refreshChunk(cached[:n], at, exclude)
		rewritten = rewritten || chunkRewritten
		if err == nil {
			err = wait(n)
		}
		if err != nil {
			return rewritten, err
		}
	}
	return rewritten, nil
}

// refreshChunk refreshes one chunk for RefreshFile. buffer has the size of the chunk.
func (r *UncachedReader) refreshChunk(
	buffer []byte,
	offset int64,
	exclude func() (release func()),
) (rewritten bool, err error) {
	// Compare without excluding the writers first. A concurrent write can look like a difference,
	// so Refresh compares again with the writers kept out.
	if differs, err := r.differs(buffer, offset); !differs {
		return false, err
	}
	if exclude == nil {
		return r.Refresh(offset, len(buffer))
	}
	release := exclude()
	rewritten, err = r.Refresh(offset, len(buffer))
	release()
	return rewritten, err
}

// Refresh compares n bytes on the disk with the page cache. Where they differ, or the disk cannot
// read them, it writes the cached bytes again and reads them back. The caller must have verified
// the cached bytes by their checksums, and must keep writers out meanwhile.
func (r *UncachedReader) Refresh(offset int64, n int) (rewritten bool, _ error) {
	cached := make([]byte, n)
	if differs, err := r.differs(cached, offset); !differs {
		return false, err
	}

	// Write through a separate descriptor. The kernel reports a write error only once to each
	// descriptor. A sync through the owner's descriptor could consume that report, and the owner's
	// next sync would then wrongly succeed.
	file, err := r.checkSameFile(os.OpenFile(r.path, os.O_WRONLY, 0))
	if errors.Is(err, errReplaced) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer file.Close()

	// Go through the range block by block, and rewrite only the blocks that differ. cached is
	// reused as the buffer.
	for at, end := offset, offset+int64(n); at < end; {
		block := cached[:min(end-at, blockBytes-at%blockBytes)]
		differs, err := r.differs(block, at)
		if differs {
			rewritten = true
			err = r.rewrite(file, block, at)
		}
		if err != nil {
			return rewritten, err
		}
		at += int64(len(block))
	}
	return rewritten, nil
}

// rewrite makes block durable at offset, and reads it back.
func (r *UncachedReader) rewrite(file *os.File, block []byte, offset int64) error {
	if _, err := file.WriteAt(block, offset); err != nil {
		return err
	}
	if err := file.Sync(); err != nil {
		return err
	}
	differs, err := r.differs(block, offset)
	if differs {
		return fmt.Errorf("the disk does not return what was written to %s at byte %d: %w", r.path, offset, syscall.EIO)
	}
	return err
}

// differs fills cached by an ordinary read, and reports whether the disk has other bytes there, or
// cannot read them.
func (r *UncachedReader) differs(cached []byte, offset int64) (bool, error) {
	if _, err := r.file.ReadAt(cached, offset); err == io.EOF {
		return false, nil // the owner has shortened the file
	} else if err != nil {
		return false, err
	}
	stored := make([]byte, len(cached))
	switch _, err := r.readDirect(stored, offset); {
	case unavailable(err):
		// The file cannot be read past the cache, so there is nothing to compare.
		r.evict(offset, len(cached)) // so that the next ordinary read comes from the disk
		return false, nil
	case errors.Is(err, syscall.EIO):
		return true, nil
	case err != nil && err != io.EOF:
		return false, err
	}
	return !bytes.Equal(cached, stored), nil
}
