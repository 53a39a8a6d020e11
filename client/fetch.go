package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// These are the limits of prefetching. At most 256 snapshots of 256 KiB, or 64 MiB, are kept
// in memory.
const (
	// minPrefetchGroups is the number of groups above which the fetcher prefetches.
	minPrefetchGroups = 64
	// prefetchGroups is the number of groups that one call of prefetch covers. prefetchBytes is the
	// size of the largest snapshot that it keeps.
	prefetchGroups = 256
	prefetchBytes  = 256 << 10
	// prefetchWorkers bounds the exports that run at the same time. The groups are divided by their
	// leader into prefetchLeaders parts, and each part begins with minPartWorkers. An export first
	// commits a barrier, an entry that makes sure that the snapshot has all earlier writes. With
	// two workers, the node commits the barrier for one export while it writes the snapshot
	// of another.
	prefetchWorkers = maxPartWorkers * prefetchLeaders
	prefetchLeaders = 8
	minPartWorkers  = 2
	maxPartWorkers  = 16
	// A small export that takes distantExport has mostly waited for round trips, so its part gets
	// another worker. No distance explains congestedExport, so then the part loses an added worker.
	distantExport   = 25 * time.Millisecond
	congestedExport = 2 * time.Second
	// prefetchLeaderWait is how long a worker waits for a group without a leader. It is short,
	// because the export that streams the group later waits again.
	prefetchLeaderWait = 500 * time.Millisecond
)

// fetcher obtains the snapshots for Client.Save, which writes all groups of a cluster into one
// archive, in order of id. To export a group is to ask a node for its snapshot.
//
// Exporting a small group takes little but round trips and syncs, so exporting thousands one after
// the other would be slow. The fetcher therefore works ahead:
//  1. When Save asks for a group that prefetch has not covered, prefetch exports that group and the
//     following ones in parallel, and keeps the small snapshots in memory.
//  2. export answers from memory if it can.
//  3. Any other snapshot is streamed from a node when Save asks for it.
type fetcher struct {
	c *Client
	// workerLinks holds each worker's idle connections to the nodes. Exports outside prefetch use
	// those of worker 0.
	workerLinks    [prefetchWorkers]exportLinks
	prefetched     sync.Map     // wire.GroupID -> []byte, verified
	coveredThrough wire.GroupID // the id of the last group that prefetch has covered
	skipped        wire.GroupID // the group that SaveWithout saves empty; 0 if none
}

func newFetcher(c *Client) *fetcher {
	f := &fetcher{c: c}
	for i := range f.workerLinks {
		f.workerLinks[i] = exportLinks{}
	}
	return f
}

func (f *fetcher) close() {
	for _, links := range f.workerLinks {
		links.close()
	}
}

// export passes the snapshot of group id to consume, like Client.Export, but uses a prefetched
// snapshot if there is one. v is the catalog that is being saved. It is nil while group 0 is
// exported, since the catalog comes from that group's snapshot.
func (f *fetcher) export(ctx context.Context, v *catalog.View, id wire.GroupID, consume func(io.Reader) error) error {
	if v == nil {
		return f.c.export(ctx, f.workerLinks[0], id, wire.NoNode, consume)
	}
	at, _ := slices.BinarySearchFunc(v.Groups, id, func(g catalog.Group, id wire.GroupID) int {
		return cmp.Compare(g.ID, id)
	})
	if len(v.Groups) > minPrefetchGroups && id > f.coveredThrough {
		f.prefetch(ctx, v.Groups[at:min(at+prefetchGroups, len(v.Groups))])
	}
	if b, ok := f.prefetched.LoadAndDelete(id); ok {
		return consume(bytes.NewReader(b.([]byte)))
	}
	return f.c.export(ctx, f.workerLinks[0], id, v.Groups[at].Leader, consume)
}

// prefetch fetches the small snapshots of groups. A large snapshot is discarded and streamed later,
// so the node makes it twice. To limit that waste, a worker stops at its first large snapshot. It
// also stops at an error, which the other workers may have caused by keeping a node busy. When two
// have stopped, so do all others of their part. The groups that are left over are streamed later.
func (f *fetcher) prefetch(ctx context.Context, groups []catalog.Group) {
	f.coveredThrough = groups[len(groups)-1].ID
	ctx = ops.WithLeaderWait(ctx, prefetchLeaderWait)
	var parts [prefetchLeaders]prefetchPart
	for i := range groups {
		if g := &groups[i]; !g.Deleted && g.ID != f.skipped {
			part := &parts[g.Leader%prefetchLeaders]
			part.groups = append(part.groups, g)
		}
	}

	for i := range parts {
		parts[i].links = f.workerLinks[i*maxPartWorkers:][:maxPartWorkers]
		for range minPartWorkers {
			f.addWorker(ctx, &parts[i])
		}
	}
	for i := range parts {
		parts[i].running.Wait()
	}
}

// prefetchPart is the work of one call of prefetch for some of the preferred leaders.
type prefetchPart struct {
	groups  []*catalog.Group
	taken   atomic.Int64  // the index of the next group to export
	links   []exportLinks // one for each possible worker
	workers atomic.Int64  // the index of the next worker to start
	failed  atomic.Int64  // counts the exports that have failed, or were too large
	running sync.WaitGroup
}

// addWorker starts a worker for part, unless it has had all of its workers.
func (f *fetcher) addWorker(ctx context.Context, part *prefetchPart) {
	if worker := int(part.workers.Add(1)) - 1; worker < len(part.links) {
		part.running.Go(func() { f.prefetchShare(ctx, part, worker) })
	}
}

// prefetchShare is the work of one worker of prefetch.
func (f *fetcher) prefetchShare(ctx context.Context, part *prefetchPart, worker int) {
	for part.failed.Load() < minPartWorkers {
		i := int(part.taken.Add(1)) - 1
		if i >= len(part.groups) {
			return
		}
		g := part.groups[i]
		keep := func(r io.Reader) error { return f.cache(g.ID, r) }
		began := time.Now()
		if err := f.c.export(ctx, part.links[worker], g.ID, g.Leader, keep); err != nil {
			part.failed.Add(1)
			return
		}

		switch took := time.Since(began); {
		case took >= congestedExport && worker >= minPartWorkers:
			return
		case took >= distantExport && took < congestedExport:
			f.addWorker(ctx, part)
		}
	}
}

// cache verifies a snapshot and keeps it in memory. It fails if the snapshot is too large.
func (f *fetcher) cache(id wire.GroupID, r io.Reader) error {
	b, err := io.ReadAll(io.LimitReader(r, prefetchBytes+1))
	if err != nil {
		return err
	}
	if len(b) > prefetchBytes {
		return errors.New("too large to fetch ahead")
	}
	if _, err := snapshotstream.Verify(bytes.NewReader(b)); err != nil {
		return err
	}
	f.prefetched.Store(id, b)
	return nil
}
