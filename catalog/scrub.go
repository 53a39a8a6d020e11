package catalog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/sys/pagecache"
)

// Scrub makes sure that the next start can read the catalog's file, and reports whether it had to
// repair the file for that. A running node reads the catalog only from memory, so nothing else
// would notice damage. It checks in two steps:
//
//  1. It reads the file normally, which means through the operating system's page cache. If that
//     shows damage, it writes a new file from the catalog in memory.
//  2. An intact page cache can hide damage on the disk. So if step 1 found nothing, Scrub compares
//     the disk with the page cache, and rewrites the chunks that differ from the cache.
//
// wait is called with the size of each chunk that was read from the disk. It may sleep to limit the
// rate. No lock is held meanwhile, so that does not delay changes of the catalog.
func (c *Catalog) Scrub(wait func(bytes int) error) (repaired bool, err error) {
	repaired, err = c.replaceIfDamaged()
	if err == nil && !repaired {
		// This is step 2. While RefreshFile handles a chunk that seems to differ, the catalog must
		// not write to the file. So RefreshFile first calls the function below, which locks c.mu
		// and returns the function that unlocks it.
		repaired, err = pagecache.RefreshFile(c.path, maxFileBytes, func() func() {
			c.mu.Lock()
			return c.mu.Unlock
		}, wait)
	}
	if err != nil {
		err = fmt.Errorf("scrub catalog: %w", withPath(err, c.path))
	}
	return repaired, err
}

// replaceIfDamaged is step 1 of Scrub. It verifies the file as Open does, and replaces the file if
// it is damaged. It fails if the catalog is closed, or has halted, which means that it has
// permanently stopped writing after a failure of the disk.
func (c *Catalog) replaceIfDamaged() (replaced bool, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.db == nil {
		return false, ErrClosed
	}
	if c.mu.halted != nil {
		return false, c.mu.halted
	}

	err := checkMetaPagesAndLength(c.mu.file)
	if err == nil {
		_, _, err = readFile(c.mu.db)
	}
	if !errors.As(err, new(*CorruptionError)) {
		return false, err
	}
	if failed := c.replaceFile(); failed != nil {
		return false, errors.Join(err, failed)
	}
	return true, nil
}

// replaceFile writes the catalog's present state, c.View, to a new file, and renames that over the
// old file. It writes the file by opening it as a second Catalog, fresh, whose database c then
// takes over. Open locks the new file before the rename, so no other process can open the catalog
// in between. The caller holds c.mu.
func (c *Catalog) replaceFile() error {
	path := c.path + tmpInfix + "mended" // the next Open removes it if it is left behind
	if err := removeTempFiles(c.path); err != nil {
		return err
	}

	fresh, err := Open(path, c.opts)
	if err != nil {
		return err
	}

	// Fill the new file, and verify it first in the page cache and then on the disk. Only then give
	// it the catalog's name.
	err = fresh.lockAndChange(func(View) (View, error) { return *c.View(), nil })
	if err == nil {
		_, _, err = readFile(fresh.mu.db)
	}
	if err == nil {
		_, err = pagecache.RefreshFile(path, maxFileBytes, nil, func(int) error { return nil })
	}
	if err == nil {
		err = os.Rename(path, c.path)
	}
	if err != nil {
		return errors.Join(err, fresh.Close(), os.Remove(path))
	}

	// Close the old file without going through bbolt.
	// bbolt may have panicked in that file, and its Close would then hang.
	_ = closeWithoutBolt(c.mu.file)
	c.mu.db = fresh.mu.db
	c.mu.file = fresh.mu.file
	c.mu.stored = fresh.mu.stored
	if err := fileutil.SyncDir(filepath.Dir(c.path)); err != nil {
		// The rename is not durable, so a power cut could bring back the old file, and every later
		// change would be lost. Therefore halt the catalog.
		c.mu.halted = fmt.Errorf("%w: %w", ErrFenced, err)
		return c.mu.halted
	}
	return nil
}
