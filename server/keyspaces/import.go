package keyspaces

import (
	"bufio"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/state"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/fair"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/stall"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc"
	"flotilla/mvcc/etcdfile"
	"flotilla/raft/wire"
	"flotilla/server/limitadvice"
)

const (
	// maxImports is how many imports a node runs at the same time. Further imports wait. An import
	// of up to smallImport bytes stops counting towards this limit once its whole state has been
	// produced, because it then only waits for commits.
	maxImports  = 2
	smallImport = 4 << 20
	// Once an import has read its whole file, it may show no progress for importTimeout plus the
	// time to store or restore its size at minImportRate bytes per second.
	importTimeout = 2 * time.Minute
	minImportRate = 1 << 20
	// pipeBufferBytes is buffered at each end of the pipe between the producer and install (see
	// createWith), so that both work at the same time.
	pipeBufferBytes = 512 << 10
)

// producer writes the state of a new keyspace to w, in the format of package state. It returns a
// summary of that state, such as its size and its revision. Imports, restores and copies differ in
// their producer, and all pass it to createWith.
type producer func(ctx context.Context, w io.Writer) (etcdfile.Summary, error)

// replicaProducer returns a producer that writes the state of the local replica m.
func replicaProducer(share *fair.Share, m *mvcc.Machine) producer {
	return func(ctx context.Context, w io.Writer) (etcdfile.Summary, error) {
		return etcdfile.Summary{}, m.WriteState(share.Writer(ctx, w))
	}
}

// etcdSnapshotProducer returns a producer that converts a snapshot of etcd to a keyspace's state.
func (n *Node) etcdSnapshotProducer(share *fair.Share, snapshot io.Reader, quota int64) producer {
	return func(ctx context.Context, w io.Writer) (etcdfile.Summary, error) {
		return etcdfile.ToState(ctx, w, share.Reader(ctx, snapshot), n.tempFiles.dir, quota)
	}
}

// withLimitNotes wraps the producer of a snapshot of etcd. The snapshot may have writes that are
// larger than the keyspace name takes. The wrapper asks all nodes for their limits, and adds a note
// for the operator to the summary for each limit that is exceeded.
func (n *Node) withLimitNotes(name string, produce producer) producer {
	return func(ctx context.Context, w io.Writer) (etcdfile.Summary, error) {
		summary, err := produce(ctx, w)
		if err != nil {
			return summary, err
		}
		lowest, err := n.LowestRequestLimits(ctx)
		limits := limitadvice.Of(n.host.View(), name, lowest.Bytes, lowest.TxnOps)
		summary.Notes = append(summary.Notes, limits.Excess(summary.Largest)...)
		return summary, err
	}
}

// checkCanCreate returns an error if a keyspace with this name and provenance cannot be created
// now, or if too few nodes have disk space for it.
func (lc *Lifecycle) checkCanCreate(ctx context.Context, name string, p catalog.Provenance) error {
	if err := lc.admin.CheckCanCreateKeyspace(ctx, name, p); err != nil {
		return err
	}
	return lc.node.AdmitKeyspace(ctx)
}

// create makes a keyspace from the state that produce writes. The name must be free.
func (lc *Lifecycle) create(
	ctx context.Context,
	name string,
	provenance catalog.Provenance,
	produce producer,
) (flotilla.Imported, error) {
	// A share is a keyspace's fair part of the node's processor time. This keyspace has no group
	// yet, and so no share, so the import gets a new one.
	share := lc.node.tenants.scheduler.Share()
	return lc.createWith(ctx, name, share, produce, func(ctx context.Context, r io.Reader) (flotilla.Imported, error) {
		return lc.install(ctx, name, provenance, r)
	})
}

// createWith makes a keyspace that begins with data, and is the common part of imports, restores
// and copies. The data may be too large for memory, so it is streamed:
//
//  1. A goroutine runs produce, which writes the keyspace's state into a pipe.
//  2. Meanwhile install reads the pipe. It makes the keyspace's group only when the stream has
//     ended without an error, and then waits for the replicas to get the data.
//  3. When the whole state is written, the goroutine checks that the nodes have space for it and
//     can restore it. If not, it ends the stream with an error.
//  4. The goroutine then watches the import, and cancels install if it stalls (awaitStall).
//
// Both sides take their processor time from share. n.tempFiles.imports is the semaphore that
// enforces maxImports. n.guard recovers from a panic in the goroutine, and its method Do returns
// the panic as an error.
func (lc *Lifecycle) createWith(ctx context.Context, name string, share *fair.Share, produce producer,
	install func(context.Context, io.Reader) (flotilla.Imported, error),
) (flotilla.Imported, error) {
	if err := lc.node.tempFiles.imports.Acquire(ctx, 1); err != nil {
		return flotilla.Imported{}, err
	}
	release := sync.OnceFunc(func() { lc.node.tempFiles.imports.Release(1) })
	defer release()

	ctx, cancel := context.WithCancel(ctx)
	var (
		producing  sync.WaitGroup
		summary    etcdfile.Summary
		produceErr error
	)
	from, to := io.Pipe()
	defer from.Close() // this and cancel release the producer if install panics
	defer cancel()

	producing.Go(func() {
		defer lc.node.guard.Recover(guard.NoGroup, "an import", nil)
		produceErr = lc.node.guard.Do(guard.NoGroup, "an import", func() (err error) {
			summary, err = lc.produceAndCheck(ctx, produce, share.Writer(ctx, to))
			return err
		})
		to.CloseWithError(produceErr)
		if produceErr == nil {
			if summary.Size <= smallImport {
				release()
			}
			lc.awaitStall(ctx, name, summary.Size)
			cancel()
		}
	})
	imported, err := install(ctx, share.Reader(ctx, bufio.NewReaderSize(from, pipeBufferBytes)))
	cancel()
	// Unblock the producer if install has not read everything. The producer then fails with
	// context.Canceled. That is not the cause of the failure, and is ignored below.
	from.CloseWithError(context.Canceled)
	producing.Wait()
	switch {
	case produceErr != nil && !errors.Is(produceErr, context.Canceled):
		return flotilla.Imported{}, fileError(produceErr)
	case err != nil:
		return flotilla.Imported{}, err
	}

	imported.Revision = summary.Revision
	imported.Notes = append(imported.Notes, summary.Notes...)
	// Warn if the revision has more digits than a client in Lua can print.
	if revisions.Long(imported.Revision) {
		imported.Notes = append(imported.Notes, revisions.Warning)
	}
	return imported, nil
}

// produceAndCheck has produce write its state to w. It then checks that the nodes have the disk
// space for that state.
//
// The check needs the whole state, so it comes after it is written. That is early enough, because
// the keyspace's group is not made before the caller has closed the stream.
func (lc *Lifecycle) produceAndCheck(ctx context.Context, produce producer, w io.Writer) (etcdfile.Summary, error) {
	buffered := bufio.NewWriterSize(w, pipeBufferBytes)
	produceAndCheckSpace := lc.node.diskSpace.withSpaceCheck(produce)
	summary, err := produceAndCheckSpace(ctx, buffered)
	if err != nil {
		return summary, err
	}
	return summary, buffered.Flush()
}

// install makes a keyspace from the state in r. If an error occurs after the group was made, the
// keyspace exists, but not all replicas have the data yet. install then succeeds with a note.
func (lc *Lifecycle) install(
	ctx context.Context,
	name string,
	provenance catalog.Provenance,
	r io.Reader,
) (imported flotilla.Imported, err error) {
	if err := lc.checkCanCreate(ctx, name, provenance); err != nil {
		return imported, err
	}
	imported, err = lc.admin.ImportKeyspaceOf(ctx, name, provenance, r)
	if imported.Group == 0 {
		return imported, err
	}
	if err != nil {
		imported.Notes = append(imported.Notes,
			"not all replicas have the data yet, and writes need a majority of them: keep the file until flotilla status is healthy")
	}
	return imported, nil
}

// awaitStall returns when it is pointless to wait longer for an import of size bytes. That is so
// when ctx ends, when its transfers have long stood still, or when all voters that the new keyspace
// still lacks are on nodes that are down.
func (lc *Lifecycle) awaitStall(ctx context.Context, name string, size int64) {
	ctx, watch := stall.Begin(ctx, importTimeout+time.Duration(size/minImportRate)*time.Second)
	defer watch.End()
	// received is the most that each peer has had. A transfer that begins again is no progress.
	received := map[flotilla.NodeID]uint64{}
	before, _ := lc.host.View().Keyspace(name) // the keyspace that is being replaced, if any
	for syncutil.Sleep(ctx, time.Second) == nil {
		view, up := lc.host.View(), lc.host.Reached()
		if id, named := view.Keyspace(name); named && id != before {
			for _, t := range lc.host.Transfers() {
				if t.Group == id && t.Done > received[t.Peer] {
					received[t.Peer] = t.Done
					watch.Moved()
				}
			}

			g, _ := view.FindGroup(id)
			// g.Voters are the voters that the group is to have, and g.Members.Voters those that
			// it has.
			missing := slices.DeleteFunc(slices.Clone(g.Voters), func(id flotilla.NodeID) bool {
				return slices.Contains(g.Members.Voters, id)
			})
			isUp := func(id flotilla.NodeID) bool { return slices.Contains(up, id) }
			if len(missing) > 0 && !slices.ContainsFunc(missing, isUp) {
				return
			}
		}
	}
}

// fileError turns an error of package etcdfile into a wire.Error with the matching code.
func fileError(err error) error {
	if fault, ok := errors.AsType[etcdfile.Fault](err); ok {
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fault.Error(),
			Cause:  flotilla.ErrBadFile,
		}
	}
	if errors.Is(err, state.ErrInvalid) {
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: err.Error(),
			Cause:  flotilla.ErrBadFile,
		}
	}

	if quota, ok := errors.AsType[*etcdfile.QuotaError](err); ok {
		return &wire.Error{Code: wire.CodeTooLarge, Detail: quota.Error()}
	}
	if fileutil.IsDiskFull(err) {
		return &wire.Error{Code: wire.CodeStorage, Detail: "no disk space for a temporary file: " + err.Error()}
	}
	return err
}
