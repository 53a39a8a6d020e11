package starts

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/raft/wire"
)

// FileName is the name of the file in a data directory that holds the Record.
const FileName = "starts"

// saveInterval is how often a changed count of commits is saved. If a peer has restarted, or the
// directory is found to be reverted, that is saved immediately.
const saveInterval = time.Second

// Config is what a File is opened with. All fields are required.
type Config struct {
	// Dir is the data directory. The caller holds its lock.
	Dir string
	// Generation and Incarnation are those of the process that is starting.
	Generation  wire.Generation
	Incarnation wire.Incarnation
	// Commits returns how many writes the node's log has made durable, which has nothing to do with
	// Raft's commit index. It must not block.
	Commits func() uint64
	// Trouble is called with errors that do not stop the File: if the file is damaged, and for the
	// first of a series of saves that fail.
	Trouble func(error)
}

// File keeps the Record of a running node, and saves it in the data directory. It is safe for
// concurrent use. Only Save and Run wait for the disk.
//
// The record detects that a data directory is reverted: that it is an older copy of itself, or a
// clone. A node on such a directory may have forgotten votes and entries that it has acknowledged.
//
// A wire.Start is a point in a directory's history: one process, and how many commits its log had
// made. The record has this directory's own starts, and the latest point at which each peer was
// seen. Nodes tell each other their own point (Own), and remember those of their peers (Note). A
// node also tells each peer where it has last seen that peer (Seen). If that point is not in the
// peer's own history, the peer's directory is reverted (Check).
type File struct {
	cfg  Config
	path string
	// urgent makes Run save without waiting for saveInterval.
	urgent   chan struct{}
	reverted chan struct{}
	once     sync.Once // closes reverted

	mu     sync.Mutex
	record Record

	saving sync.Mutex
	saved  []byte // what the file holds; guarded by saving
}

// Open reads the record of a directory and adds this start, durably. A missing or damaged file
// counts as an empty record. That is safe: if a peer remembers an earlier start, the empty record
// lacks it, and the directory is treated as reverted.
func Open(cfg Config) (*File, error) {
	f := &File{
		cfg:      cfg,
		path:     filepath.Join(cfg.Dir, FileName),
		urgent:   make(chan struct{}, 1),
		reverted: make(chan struct{}),
	}
	b, err := os.ReadFile(f.path)
	if err == nil {
		f.record, err = Decode(b)
	}

	switch {
	case errors.Is(err, ErrDamaged):
		cfg.Trouble(fmt.Errorf("%s: %w", f.path, err))
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}

	f.record.Begin(wire.Start{
		Generation:  cfg.Generation,
		Incarnation: cfg.Incarnation,
		Boot:        rand.Uint64(),
		Commits:     cfg.Commits(),
	})
	if f.record.Err() != nil {
		f.signalReverted()
	}
	return f, f.Save()
}

// Own returns the present point in this directory's history: this process, with the number of
// commits that are durable now.
func (f *File) Own() wire.Start {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.record.Reached(f.cfg.Commits())
	return f.record.Own()
}

// Seen returns the latest point at which peer was seen, as Record.Seen does.
func (f *File) Seen(peer wire.NodeID) wire.Start {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.record.Seen(peer)
}

// Note records that peer was seen at s, as Record.Note does.
func (f *File) Note(peer wire.NodeID, s wire.Start) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.record.Note(peer, s) {
		f.saveSoon()
	}
}

// Check compares this directory's history with what peer has seen of it, as Record.Check does.
func (f *File) Check(peer wire.NodeID, seen wire.Start) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.record.Reached(f.cfg.Commits())
	err := f.record.Check(peer, seen)
	if err != nil {
		f.signalReverted()
	}
	return err
}

// Revert marks the directory as reverted, as Record.Revert does.
func (f *File) Revert(evidence string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.record.Revert(evidence)
	f.signalReverted()
}

// Reverted returns a channel that is closed once Err is not nil.
func (f *File) Reverted() <-chan struct{} { return f.reverted }

// Err returns an error if the directory is known to be reverted, and otherwise nil.
func (f *File) Err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.record.Err()
}

func (f *File) signalReverted() {
	f.once.Do(func() { close(f.reverted) })
	f.saveSoon()
}

func (f *File) saveSoon() { syncutil.Notify(f.urgent) }

// Save makes the record durable. If nothing has changed, nothing is written.
func (f *File) Save() error {
	f.saving.Lock()
	defer f.saving.Unlock()
	f.mu.Lock()
	f.record.Reached(f.cfg.Commits())
	b := f.record.Encode()
	f.mu.Unlock()
	if bytes.Equal(b, f.saved) {
		return nil
	}
	if err := fileutil.WriteAtomic(f.path, b); err != nil {
		return fmt.Errorf("save the record of starts: %w", err)
	}
	f.saved = b
	return nil
}

// Run saves changes until ctx ends. A full or hung disk delays only this goroutine. The node's
// connections are not held up, because they use the record in memory.
func (f *File) Run(ctx context.Context) {
	tick := ticks.NewTicker(saveInterval)
	defer tick.Stop()
	for failing := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			tick.Advance()
		case <-f.urgent:
		}
		err := f.Save()
		if err != nil && !failing {
			f.cfg.Trouble(err)
		}
		failing = err != nil
	}
}
