package kept

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

const (
	// maxListWait is how long List waits for folders that are being inspected. It is below the
	// default timeout of a command, which can then still show the rest.
	maxListWait = 2 * time.Second
	// listBytes bounds the items of one reply, and maxListedGroups makes a single item fit.
	listBytes       = ops.MaxReplyBytes - 4<<10
	maxListedGroups = 10_000
)

// Config describes the data directory of a Keeper.
type Config struct {
	Dir string
	// Keyspaces is false for a program without keyspaces, whose folder "keyspaces" may be its own.
	Keyspaces bool
	// View returns the node's catalog, or nil if there is none.
	View func() *catalog.View
}

// Keeper answers for the kept files of one data directory. It is safe for concurrent use.
//
// Invariants:
//   - A path in a request is used only if a scan has found it. So no request reaches a live file.
//   - Scans, discards and the beginnings of saves hold turn. So none of them sees half a discard.
//   - Nothing is discarded while it has a transfer.
//   - A published slice of entries is never changed.
type Keeper struct {
	cfg  Config
	turn chan struct{}

	mu      sync.Mutex
	entries []entry
	// scanErr is the error of the last scan, and ErrSlow before the first.
	scanErr error
	// scanning is closed when the scan in the background ends. It is nil without one.
	scanning  chan struct{}
	closed    bool
	transfers map[uint64]*transfer
}

// ErrSlow says that the disk has not answered in time.
var ErrSlow = errors.New("listing the data directory timed out")

// New returns the Keeper of a data directory. It does not touch the disk.
func New(cfg Config) *Keeper {
	return &Keeper{
		cfg:       cfg,
		turn:      make(chan struct{}, 1),
		scanErr:   ErrSlow,
		transfers: map[uint64]*transfer{},
	}
}

// Close waits for the scan in the background, and lets no other begin.
func (k *Keeper) Close() {
	k.mu.Lock()
	k.closed = true
	scanning := k.scanning
	k.mu.Unlock()
	if scanning != nil {
		<-scanning
	}
}

// Items returns what the directory keeps, sorted by path. It looks for new folders, and inspects
// each of them once. If ctx ends before that is done, it returns what is known so far, in which a
// folder that is still being inspected has a Problem.
func (k *Keeper) Items(ctx context.Context) ([]ops.Aside, error) {
	entries, err := k.latestEntries(ctx)
	cluster := newCluster(&k.cfg)
	var items []ops.Aside
	for i := range entries {
		items = append(items, cluster.describe(&entries[i]))
	}
	return items, err
}

// latestEntries returns the entries after a scan, or as they are when ctx ends.
func (k *Keeper) latestEntries(ctx context.Context) ([]entry, error) {
	select {
	case <-k.scanInBackground():
	case <-ctx.Done():
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.entries, k.scanErr
}

// scanInBackground begins a scan unless one is under way, and returns a channel that is closed when
// it ends. The caller need not wait, since a node whose disk hangs must still report its status.
func (k *Keeper) scanInBackground() <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.scanning != nil {
		return k.scanning
	}
	done := make(chan struct{})
	if k.closed {
		close(done)
		return done
	}

	k.scanning = done
	go func() {
		defer close(done)
		k.turn <- struct{}{}
		defer k.endTurn()
		_, _ = k.refresh() // refresh has published the error
		k.mu.Lock()
		defer k.mu.Unlock()
		k.scanning = nil
	}()
	return done
}

func (k *Keeper) takeTurn(ctx context.Context) error {
	select {
	case k.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return refusal("the node is still reading or removing what it has set aside: try again")
	}
}

func (k *Keeper) endTurn() { <-k.turn }

// refresh scans the directory, and inspects the folders that are new or have changed. It publishes
// the entries before the inspections too, because a large log takes long to read. The caller holds
// the turn.
func (k *Keeper) refresh() ([]entry, error) {
	entries, err := scan(&k.cfg)
	k.mu.Lock()
	known := k.entries
	k.mu.Unlock()
	for i := range entries {
		e := &entries[i]
		if at, found := search(known, e.path); found && known[at].stamp == e.stamp && !known[at].isDue() {
			e.contents = known[at].contents
		}
	}
	k.publish(slices.Clone(entries), err)

	for i := range entries {
		if e := &entries[i]; e.contents == nil {
			e.contents = inspect(e.folder)
		}
	}
	k.publish(entries, err)
	return entries, err
}

func (k *Keeper) publish(entries []entry, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.entries, k.scanErr = entries, err
}

func (k *Keeper) fullPath(relative string) string {
	return filepath.Join(k.cfg.Dir, filepath.FromSlash(relative))
}

// find returns the entry with that path as it is now. The caller holds the turn.
func (k *Keeper) find(relative string) (*entry, error) {
	entries, err := k.refresh()
	if at, found := search(entries, relative); found {
		return &entries[at], nil
	}
	if err != nil {
		return nil, refusal("%v", err)
	}
	return nil, refusal("nothing is set aside as %.100q: see `flotilla aside list`", relative)
}

// refusal returns an error that a client does not try again, and that says that nothing changed.
func refusal(format string, args ...any) error {
	return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(format, args...)}
}

// List implements Nodes.
func (k *Keeper) List(ctx context.Context, q ops.AsideQuery) (list ops.AsideList, _ error) {
	ctx, cancel := context.WithTimeout(ctx, maxListWait)
	defer cancel()
	entries, err := k.latestEntries(ctx)
	if err != nil {
		return list, refusal("%v", err)
	}

	cluster := newCluster(&k.cfg)
	wanted := newFilter(q, cluster.now)
	size := 0
	for _, e := range entries {
		if e.path <= q.After {
			continue
		}
		item := cluster.describe(&e)
		if !wanted.narrow(&item, e.contents) {
			continue
		}
		item.Omitted = max(len(item.Groups)-maxListedGroups, 0)
		item.Groups = item.Groups[:len(item.Groups)-item.Omitted]
		size += ops.EncodedSize(&item)
		if size > listBytes {
			list.More = true
			break
		}
		list.Items = append(list.Items, item)
	}
	return list, nil
}

// Discard implements Nodes. It removes the folder or file for good. It writes no data, so it works
// on a full disk.
func (k *Keeper) Discard(ctx context.Context, q ops.AsideRequest) (none ops.None, _ error) {
	if err := k.takeTurn(ctx); err != nil {
		return none, err
	}
	defer k.endTurn()
	e, err := k.find(q.Path)
	switch {
	case err != nil:
		return none, err
	case e.stamp != q.Stamp:
		return none, refusal("%s has changed since it was listed: look at it again", e.path)
	case k.isBeingSaved(e.path):
		return none, refusal("%s is being saved: try again when that has ended, or %v after it broke off",
			e.path, transferIdle)
	}

	err = k.remove(e)
	_, _ = k.refresh() // the next list reports its error
	if err != nil {
		return none, &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Detail: fmt.Sprintf("%s may be removed only in part: %v", e.path, err),
		}
	}
	return none, nil
}

func (k *Keeper) remove(e *entry) error {
	if e.kind == ops.AsideFolder {
		return aside.Discard(k.cfg.Dir, e.folder.Number)
	}
	file := k.fullPath(e.path)
	if err := os.Remove(file); err != nil {
		return err
	}
	return fileutil.SyncDir(filepath.Dir(file))
}
