package catalog

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// Options configures Open. The zero value is usable.
type Options struct {
	// LockTimeout is how long Open waits for another process to release the file's lock. The
	// default is 2 s.
	LockTimeout time.Duration

	// FreeBytes returns the free space of the file's directory. By default the operating system
	// is asked.
	FreeBytes func(dir string) (int64, error)

	// beforeCommit is called within each transaction, before its commit; an error aborts it.
	// Tests only.
	beforeCommit func() error
}

// Catalog is an open catalog.db, the bbolt file with a node's identity and group 0's state. See
// also the package comment.
//
// Readers get the content as an immutable View from memory. Each change takes these steps:
//
//  1. It computes the next View from the current one (change).
//  2. It works out which records of the file differ between the two. The result is an update.
//  3. It commits the update in one transaction (write).
//  4. Only then does it publish the new View.
//
// bbolt may panic on a damaged file, so its transactions run inside catchPanics, which turns a
// panic into a *CorruptionError.
type Catalog struct {
	path string
	opts Options
	view atomic.Pointer[View]

	mu struct { // serialises changes; reads rely on view
		sync.Mutex
		db   *bbolt.DB // nil after Close
		file *os.File  // the file of db
		// stored describes the records that the file holds now.
		stored     stored
		appendable []Group // the list of groups, kept so that Apply can append without copying it
		halted     error   // the error of the first failed commit; it refuses all later changes
	}
}

// Open opens the catalog at path, and creates an empty one if there is none. The directory must
// exist. It returns an *InUseError, a *FormatError, a *CorruptionError, or an error of the
// file system.
func Open(path string, opts Options) (*Catalog, error) {
	if err := fileutil.MakeAbs(&path); err != nil {
		return nil, err
	}
	if opts.LockTimeout <= 0 {
		opts.LockTimeout = defaultLockTimeout
	}
	if opts.FreeBytes == nil {
		opts.FreeBytes = fileutil.FreeSpace
	}

	if err := createFile(path, currentFormat); err != nil {
		return nil, fmt.Errorf("create catalog %s: %w", path, err)
	}
	db, file, err := openFile(path, opts.LockTimeout, forWriting)
	if err != nil {
		return nil, fmt.Errorf("open catalog: %w", withPath(err, path))
	}

	onDisk, s, err := readFile(db)
	if err := errors.Join(err, removeTempFiles(path)); err != nil {
		return nil, errors.Join(fmt.Errorf("open catalog: %w", withPath(err, path)), db.Close())
	}

	c := &Catalog{path: path, opts: opts}
	c.mu.db, c.mu.file, c.mu.stored = db, file, onDisk
	c.view.Store(s)
	return c, nil
}

// Inspect reads the catalog at path without ever writing to it.
func Inspect(path string, lockTimeout time.Duration) (*View, error) {
	db, _, err := openFile(path, lockTimeout, forReading)
	if err != nil {
		return nil, fmt.Errorf("inspect catalog: %w", withPath(err, path))
	}
	_, s, err := readFile(db)
	if err := errors.Join(err, db.Close()); err != nil {
		return nil, fmt.Errorf("inspect catalog: %w", withPath(err, path))
	}
	return s, nil
}

// withPath fills the file's path into the errors that carry one.
func withPath(err error, path string) error {
	if corrupt, ok := errors.AsType[*CorruptionError](err); ok {
		corrupt.File = path
	}
	if format, ok := errors.AsType[*FormatError](err); ok {
		format.Path = path
	}
	return err
}

// readFile reads all of db. It returns a summary of the stored records, from which the next update
// is computed, and the View that they encode. The names of keyspaces whose certificates are revoked
// can be many, so they are stored apart, in pieces called pages.
func readFile(db *bbolt.DB) (onDisk stored, s *View, err error) {
	var r records
	var pages loadedPages
	err = catchPanics(func() error {
		return db.View(func(tx *bbolt.Tx) (err error) {
			onDisk, r, err = loadRecordsAndGroups(tx)
			if err == nil {
				pages, err = onDisk.loadPages(tx)
			}
			return err
		})
	})
	if err == nil {
		s, err = parseFile(r, pages)
	}
	return onDisk, s, err
}

// View returns what the catalog holds now, as of the last committed change. It never blocks, and
// works after Close.
func (c *Catalog) View() *View { return c.view.Load() }

// Bootstrap stores the first state of a new cluster, which b describes: the node's identity, the
// settings, the topology, the groups and the routing. It uses one transaction. It returns ErrBorn
// if the catalog already has an identity.
func (c *Catalog) Bootstrap(b Birth) error {
	if err := b.Validate(); err != nil {
		return fmt.Errorf("bootstrap catalog: %w", err)
	}
	return c.storeFirstView("bootstrap catalog", b.view())
}

// storeFirstView writes the first state of a catalog. If the catalog already has an identity
// (Born), it refuses with ErrBorn.
func (c *Catalog) storeFirstView(what string, s View) error {
	return c.change(what, func(was View) (View, error) {
		if was.Born {
			return was, ErrBorn
		}
		return s, nil
	})
}

// NextIncarnation increments the count of the node's starts, and returns the new count once it is
// durable. It returns ErrUnborn if the catalog has no identity yet.
func (c *Catalog) NextIncarnation() (wire.Incarnation, error) {
	var n wire.Incarnation
	err := c.change("count the start", func(s View) (View, error) {
		if !s.Born {
			return s, ErrUnborn
		}
		s.Incarnation++
		n = s.Incarnation
		return s, nil
	})
	if err != nil {
		return 0, err
	}
	return n, nil
}

// Close closes the file and releases its lock. It is idempotent; View goes on working.
func (c *Catalog) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	db := c.mu.db
	if db == nil {
		return nil
	}
	c.mu.db = nil
	// On a corrupt file bbolt may have panicked (see catchPanics), and is then not safe to call
	// again. closeWithoutBolt unlocks and closes the file without bbolt.
	if errors.As(c.mu.halted, new(*CorruptionError)) {
		return closeWithoutBolt(c.mu.file)
	}
	if err := db.Close(); err != nil {
		return fmt.Errorf("close catalog %s: %w", c.path, err)
	}
	return nil
}

// errUnchanged is returned by the step function of change if the state stays as it is. Nothing is
// written then.
var errUnchanged = errors.New("unchanged")

// change calls step to compute the next state from the current one, and makes the result durable.
// step gets a copy whose slices are shared with the published view, so it must replace them and
// never write to them. what names the operation in errors.
func (c *Catalog) change(what string, step func(View) (View, error)) error {
	if err := c.lockAndChange(step); err != nil && !errors.Is(err, errUnchanged) {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// lockAndChange does the work of change under c.mu. It returns errors unwrapped.
func (c *Catalog) lockAndChange(step func(View) (View, error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.db == nil {
		return ErrClosed
	}
	if c.mu.halted != nil {
		return c.mu.halted
	}

	was := c.view.Load()
	now, err := step(*was)
	if err != nil {
		return err
	}

	assertMonotonic(was, &now)
	// From upgrade level 3 on, the cluster's level determines the file's format. Below that level,
	// levelFormatOr returns currentFormat.
	now.Format = now.levelFormatOr(currentFormat)
	// Write only the difference between the two views: the changed records and groups, and the
	// changed pages of revoked and reserved names.
	if err := c.write(c.mu.stored.updateTo(was, &now).withPages(c.mu.stored, was, &now)); err != nil {
		return err
	}
	c.view.Store(&now)
	return nil
}

// assertMonotonic asserts that no version, epoch, index or incarnation is lower in now than in was,
// and that the node's identity is unchanged.
func assertMonotonic(was, now *View) {
	assert.That(now.Topology.Version >= was.Topology.Version && now.Routing.Version >= was.Routing.Version,
		"catalog: topology %d to %d, routing %d to %d", was.Topology.Version, now.Topology.Version,
		was.Routing.Version, now.Routing.Version)
	assert.That(
		now.Epoch >= was.Epoch &&
			now.EpochTerm >= was.EpochTerm &&
			now.Applied >= was.Applied &&
			now.Incarnation >= was.Incarnation,
		"catalog: epoch %d to %d, applied %d to %d, incarnation %d to %d",
		was.Epoch,
		now.Epoch,
		was.Applied,
		now.Applied,
		was.Incarnation,
		now.Incarnation,
	)
	assert.That(!was.Born || now.Identity == was.Identity, "catalog: node %d changes its identity", was.Identity.NodeID)
}

// checkSpace returns wire.ErrNoSpace if the disk may be too full to write u. bbolt may write the
// records copiesPerCommit times, and reserveBytes must stay free after that.
func (c *Catalog) checkSpace(u update) error {
	need := reserveBytes + copiesPerCommit*u.size(os.Getpagesize())
	if _, err := fileutil.CheckSpace(c.opts.FreeBytes, filepath.Dir(c.path), need); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	}
	return nil
}

// ranOutOfSpace reports whether the transaction txID has failed for lack of space without any
// effect. bbolt commits by writing its meta page last. Before that it writes only to free pages, so
// after a failed write the previous commit is intact. A failed sync gives no such assurance.
func (c *Catalog) ranOutOfSpace(txID int, err error) bool {
	failed, ok := errors.AsType[*fs.PathError](err)
	if !ok || failed.Op != "write" || !fileutil.IsDiskFull(err) {
		return false
	}
	// Ask bbolt for the last committed transaction. If that is an earlier one, the meta page is
	// unchanged.
	lastCommitted := txID
	err = catchPanics(func() error {
		return c.mu.db.View(func(tx *bbolt.Tx) error {
			lastCommitted = tx.ID()
			return nil
		})
	})
	return err == nil && lastCommitted < txID
}

// write makes u durable in one transaction. wire.ErrNoSpace means that nothing was committed. After
// any other error the outcome is unknown, so the catalog is halted: it refuses all further changes
// with ErrFenced.
func (c *Catalog) write(u update) error {
	if err := c.checkSpace(u); err != nil {
		return err
	}
	var txID int
	err := catchPanics(func() error {
		return c.mu.db.Update(func(tx *bbolt.Tx) error {
			txID = tx.ID()
			if err := u.store(tx, c.mu.stored.records); err != nil {
				return err
			}
			if c.opts.beforeCommit != nil {
				return c.opts.beforeCommit()
			}
			return nil
		})
	})
	if c.ranOutOfSpace(txID, err) {
		return fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	}
	if err != nil {
		c.mu.halted = fmt.Errorf("%w: %w", ErrFenced, withPath(err, c.path))
		return c.mu.halted
	}
	c.mu.stored = u.stored
	return nil
}
