package keyspaces

import (
	"context"
	"sync"
	"time"
)

// shareFor is how long a batch stays for other streams. Clients that resume together ask for the same batches.
const shareFor = time.Second

// sharedBatches has the batches that the streams of a keyspace are reading or have just read, as far as the budget has room.
type sharedBatches struct {
	mu sync.Mutex
	of map[batchKey]*sharedBatch
}

// batchKey has the compact revision, so that no batch is shared across a compaction.
type batchKey struct {
	from, compacted int64
	noPrev          bool
}

type sharedBatch struct {
	read chan struct{} // closed once history and err are set
	history
	err error
}

// sharedBatch returns the history that begins at from. Its events must not be changed. It fails only if ctx ends.
func (f *Feed) sharedBatch(ctx context.Context, from int64) (history, error) {
	all, key := &f.shared, batchKey{from, f.LocalPosition().Compacted, !f.wantsPrev.Load()}
	for ctx.Err() == nil {
		all.mu.Lock()
		b, found := all.of[key]
		if !found {
			b = &sharedBatch{read: make(chan struct{})}
			all.of[key] = b
		}
		all.mu.Unlock()
		if !found {
			f.readShared(ctx, key, b)
		}
		select {
		case <-b.read:
			if b.err == nil {
				return b.history, nil
			}
		case <-ctx.Done():
		}
	}
	return history{}, ctx.Err()
}

func (f *Feed) readShared(ctx context.Context, key batchKey, b *sharedBatch) {
	defer close(b.read)
	memory := f.node.Tenant(f.group).Memory
	hold := memory.Hold()
	forget := func() {
		f.shared.mu.Lock()
		defer f.shared.mu.Unlock()
		delete(f.shared.of, key)
		hold.Close()
	}
	if b.err = f.catchUps.Acquire(ctx, 1); b.err == nil {
		hold.Count(historyBytes) // maxCatchUps bounds these
		b.history, b.err = f.await(ctx, historyRequest{from: key.from, noPrev: key.noPrev, maxBytes: historyBytes})
		f.catchUps.Release(1)
	}
	if b.err != nil || memory.Used() > memory.Most()/2 || memory.Crowds() {
		forget()
		return
	}
	hold.Shrink(int64(memoryOf(b.Events)))
	time.AfterFunc(shareFor, forget)
}
