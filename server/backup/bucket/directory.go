package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"flotilla/internal/host/probe"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/syncutil"
	"flotilla/server/backup/internal/storage"
)

const (
	// partialFolder is the folder for the objects that are being written. Only Prepare creates it.
	// So if a volume is not mounted, Put fails instead of writing to the disk that holds the empty
	// mount point.
	partialFolder = ".partial"
	// partialAge is the age at which a file in partialFolder counts as left behind by a crash.
	partialAge = 24 * time.Hour
)

// directory is a Bucket on a file system. Each object is a file below root, with its key as the
// path. Put writes a temporary file in partialFolder, syncs it, and renames it, so that the object
// appears whole or not at all. requests counts the calls.
//
// If the file system hangs, the calls block even after their contexts end.
type directory struct {
	root     string
	requests *atomic.Int64
}

// Prepare makes b ready to take objects, if it is a directory. It does nothing for an S3 bucket,
// which must exist already.
func Prepare(b Bucket) error {
	if d, ok := b.(directory); ok {
		return explainReadOnly(makeFolderBelow("", d.path(partialFolder)))
	}
	return nil
}

// explainReadOnly adds advice to the error of a read-only file system. Usually only the node's
// process sees the directory as read-only, so an operator who tries it from a shell finds no fault.
func explainReadOnly(err error) error {
	if errors.Is(err, syscall.EROFS) {
		return fmt.Errorf("%w; under systemd, add the directory to the unit's ReadWritePaths, and in a container, mount a volume there",
			err)
	}
	return err
}

func (d directory) path(key string) string { return filepath.Join(d.root, filepath.FromSlash(key)) }

// begin counts a request for key, and lets a test hold it.
func (d directory) begin(ctx context.Context, key string) {
	d.requests.Add(1)
	probe.BeforeBucketRequest(ctx, key)
}

// makeFolderBelow creates a directory and its missing parents, and syncs the parent of each. It
// fails if the parent root is missing too. An empty root lets it create every parent.
func makeFolderBelow(root, path string) error {
	_, err := os.Stat(path)
	isRoot := root != "" && path == filepath.Clean(root)
	if isRoot || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeFolderBelow(root, filepath.Dir(path)); err != nil {
		return err
	}
	if err := fileutil.Mkdir(path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return fileutil.SyncDir(filepath.Dir(path))
}

// mounted fails if the root is missing or empty, as a mount point is without its volume. In that
// case, an object that is not found may still exist on the volume. mounted does not look for
// partialFolder, which a copy of a backup may lack. The folder of a Trial does not count.
func (d directory) mounted() error {
	f, err := os.Open(d.root)
	if err != nil {
		return err
	}
	defer f.Close()
	for {
		names, err := f.Readdirnames(1)
		if err == io.EOF {
			return fmt.Errorf("%s is %w", d.root, storage.ErrEmpty)
		}
		if err != nil || !strings.HasPrefix(names[0], trialPrefix) {
			return err
		}
	}
}

func (d directory) Put(ctx context.Context, key string, r io.Reader) error {
	d.begin(ctx, key)
	f, err := fileutil.CreateTemp(d.path(partialFolder), "")
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is not the backup's directory here: it must be one file system that every node has mounted",
			d.root)
	} else if err != nil {
		return explainReadOnly(err)
	}

	_, err = io.Copy(f, r)
	if err == nil {
		err = f.Sync()
	}

	path := d.path(key)
	err = errors.Join(err, f.Close(), ctx.Err())
	if err == nil {
		_, err = os.Stat(f.Name()) // The file is gone if the volume is.
	}
	if err == nil {
		err = makeFolderBelow(d.root, filepath.Dir(path))
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		d.abandon(f.Name(), key)
		return err
	}
	return fileutil.SyncDir(filepath.Dir(path))
}

// abandon removes the temporary file of a Put that has failed. If that file is gone, so is the
// volume. If it went at the last moment, the Put has made the folders for key in the bare mount
// point. Those are removed too, because mounted would take them for a backup that has lost its
// objects.
func (d directory) abandon(temporary, key string) {
	// If the removal fails for another reason, Delete removes the file later.
	if err := os.Remove(temporary); !errors.Is(err, fs.ErrNotExist) {
		return
	}
	for folder := filepath.Dir(filepath.FromSlash(key)); folder != "."; folder = filepath.Dir(folder) {
		_ = os.Remove(filepath.Join(d.root, folder)) // This fails unless the folder is empty.
	}
}

func (d directory) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	d.begin(ctx, key)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	f, err := os.Open(d.path(key))
	if errors.Is(err, fs.ErrNotExist) {
		// Report the object as missing only if the volume is mounted.
		return nil, cmp.Or(d.mounted(), ErrMissing)
	} else if err != nil {
		return nil, err
	}
	storage.Opened(ctx, key, func() string { return fileStamp(f) })
	return readCloser{io.NewSectionReader(f, offset, length), f}, nil
}

func (d directory) List(ctx context.Context, folder string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		d.begin(ctx, folder)
		err := cmp.Or(ctx.Err(), d.mounted())
		if err == nil {
			err = d.walk(ctx, folder, yield)
		}
		if err != nil {
			yield(Object{}, err)
		}
	}
}

// walk yields the objects below folder, until yield returns false. It ignores a file that is
// deleted meanwhile, and a folder that was never created.
func (d directory) walk(ctx context.Context, folder string, yield func(Object, error) bool) error {
	return filepath.WalkDir(d.path(folder), func(path string, entry fs.DirEntry, err error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil || entry.IsDir() {
			return unlessNotExist(err)
		}
		info, err := entry.Info()
		if err != nil {
			return unlessNotExist(err)
		}

		key, err := filepath.Rel(d.root, path)
		if err != nil {
			return err
		}
		if !yield(Object{filepath.ToSlash(key), info.Size()}, nil) {
			return filepath.SkipAll
		}
		return nil
	})
}

// unlessNotExist returns err, or nil if err says that a file does not exist.
func unlessNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Delete implements Bucket. It also removes the folders that become empty, and the old files that
// crashes have left in partialFolder.
func (d directory) Delete(ctx context.Context, keys []string) error {
	d.begin(ctx, "")
	if err := cmp.Or(ctx.Err(), d.mounted()); err != nil {
		return err
	}

	for _, key := range keys {
		if err := os.Remove(d.path(key)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		d.removeEmptyFolders(key)
	}
	d.removeOldPartials()
	return nil
}

// removeEmptyFolders removes the emptied folders above a deleted object. Those of the top two
// levels stay, because a Put may be about to use them. For the key a/b/c/d/object, it removes
// a/b/c/d and a/b/c.
func (d directory) removeEmptyFolders(key string) {
	parent := filepath.Dir(filepath.FromSlash(key))
	for folder := parent; filepath.Dir(filepath.Dir(folder)) != "."; folder = filepath.Dir(folder) {
		_ = os.Remove(filepath.Join(d.root, folder)) // This fails unless the folder is empty.
	}
}

// removeOldPartials removes the files that crashes have left in partialFolder.
func (d directory) removeOldPartials() {
	left, _ := os.ReadDir(d.path(partialFolder))
	for _, entry := range left {
		if info, err := entry.Info(); err == nil && time.Since(info.ModTime()) > partialAge {
			// If this fails, the next call tries again.
			_ = os.Remove(filepath.Join(d.path(partialFolder), entry.Name()))
		}
	}
}

// partialPause is how long a file in partialFolder must stay untouched for RemoveInterrupted.
const partialPause = 2 * time.Second

// RemoveInterrupted removes what interrupted uploads have left at the location url. Such a file may
// have the data of any keyspace. An upload that has merely stalled fails, and is repeated.
func RemoveInterrupted(ctx context.Context, url string) error {
	if IsS3(url) {
		return nil
	}
	folder := filepath.Join(url, partialFolder)
	entries, err := os.ReadDir(folder)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // A copy of a backup may lack the folder.
	} else if err != nil || len(entries) == 0 {
		return err
	}

	// The file system may have another clock, so its times are compared only with each other.
	changedAt := map[string]time.Time{}
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil {
			changedAt[filepath.Join(folder, entry.Name())] = info.ModTime()
		}
	}
	if err := syncutil.Sleep(ctx, partialPause); err != nil {
		return err
	}
	for path, then := range changedAt {
		if info, err := os.Stat(path); err != nil || !info.ModTime().Equal(then) {
			continue
		}
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func (directory) Close() {}
