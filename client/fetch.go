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

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Limits of prefetching. They keep 16 MiB of snapshots in memory at most.
const (
	// minPrefetchGroups is the number of groups from which a Save prefetches.
	minPrefetchGroups = 64
	// prefetchGroups is how many groups one round of prefetching covers, and prefetchBytes is the
	// largest snapshot that it keeps.
	prefetchGroups = 256
	prefetchBytes  = 64 << 10
	// prefetchWorkers bounds the exports that run at the same time. The groups of one leader share
	// two workers. An export first commits a barrier, an entry that makes sure that the snapshot
	// has all earlier writes. With two workers, the node commits the barrier for one export while
	// it writes the snapshot of another.
	prefetchWorkers = 2 * prefetchLeaders
	prefetchLeaders = 8
)

// fetcher exports the groups of a Save in order of id. The time for a small snapshot goes into
// round trips and syncs, so the fetcher prefetches small ones from several leaders in parallel.
// Large ones are streamed when the archive reaches them.
type fetcher struct {
	c          *Client
	workers    [prefetchWorkers]exportLinks
	prefetched sync.Map     // wire.GroupID -> []byte, verified
	through    wire.GroupID // the last group that prefetch has covered
	skipped    wire.GroupID // a group of the catalog that has no leader to fetch it from, or 0
}

func newFetcher(c *Client) *fetcher {
	f := &fetcher{c: c}
	for i := range f.workers {
		f.workers[i] = exportLinks{}
	}
	return f
}

func (f *fetcher) close() {
	for _, links := range f.workers {
		links.close()
	}
}

// export is Client.Export, but uses a prefetched snapshot if there is one. v is the catalog that is
// being saved, or nil while group 0 itself is exported.
func (f *fetcher) export(ctx context.Context, v *catalog.View, id wire.GroupID, consume func(io.Reader) error) error {
	if v == nil {
		return f.c.export(ctx, f.workers[0], id, wire.NoNode, consume)
	}
	at, _ := slices.BinarySearchFunc(v.Groups, id, func(g catalog.Group, id wire.GroupID) int {
		return cmp.Compare(g.ID, id)
	})
	if len(v.Groups) > minPrefetchGroups && id > f.through {
		f.prefetch(ctx, v.Groups[at:min(at+prefetchGroups, len(v.Groups))])
	}
	if b, ok := f.prefetched.LoadAndDelete(id); ok {
		return consume(bytes.NewReader(b.([]byte)))
	}
	return f.c.export(ctx, f.workers[0], id, v.Groups[at].Leader, consume)
}

// prefetch fetches the small snapshots of groups. A large snapshot is discarded and streamed later,
// so the node makes it twice. To limit that waste, a worker stops at its first large snapshot. It
// also stops at an error, which the other workers may have caused by keeping a node busy. The
// groups that are left over are streamed later.
func (f *fetcher) prefetch(ctx context.Context, groups []catalog.Group) {
	f.through = groups[len(groups)-1].ID
	started := make([]atomic.Bool, len(groups))
	var running sync.WaitGroup
	for worker := range f.workers {
		running.Go(func() {
			var err error
			for i := 0; i < len(groups) && err == nil; i++ {
				g := &groups[i]
				wanted := !g.Deleted && g.ID != f.skipped
				// Groups are divided among the workers by their preferred leader. Two workers share
				// each part, and started decides which of them takes a group.
				ownLeader := int(g.Leader%prefetchLeaders) == worker%prefetchLeaders
				if wanted && ownLeader && !started[i].Swap(true) {
					err = f.c.export(ctx, f.workers[worker], g.ID, g.Leader, func(r io.Reader) error {
						return f.cache(g.ID, r)
					})
				}
			}
		})
	}
	running.Wait()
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
