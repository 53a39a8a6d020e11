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
	"flotilla/internal/diskspace"
	"flotilla/internal/pause"
	"flotilla/internal/upgrade"
	"flotilla/mvcc/etcdfile"
	"flotilla/raft/wire"
)

const (
	// maxImports bounds the imports that a node runs at once. Others wait.
	maxImports = 2
	// An import that has its file may take importPatience, and a second for each slowestImport bytes.
	importPatience = 2 * time.Minute
	slowestImport  = 1 << 20
	// handOverBytes is buffered at each end of the pipe between converting and staging, so that both work at the same time.
	handOverBytes = 512 << 10
)

// Import implements flotilla.EtcdFiles. Programs call Admin.ImportKeyspace.
func (n *Node) Import(ctx context.Context, name string, r io.Reader, quota int64) (flotilla.Imported, error) {
	if err := n.files.imports.Acquire(ctx, 1); err != nil {
		return flotilla.Imported{}, err
	}
	defer n.files.imports.Release(1)
	ctx, cancel := context.WithCancel(ctx)
	var (
		converting sync.WaitGroup
		summary    etcdfile.Summary
		fault      error
	)
	from, to := io.Pipe()
	share := n.tenants.scheduler.Share() // the keyspace has no group yet
	converting.Go(func() {
		buffered := bufio.NewWriterSize(to, handOverBytes)
		if summary, fault = etcdfile.ToState(ctx, buffered, share.Reader(ctx, r), n.files.dir, quota); fault == nil {
			fault = buffered.Flush()
		}
		if fault == nil && summary.HasAuth { // a node of 0.2 could not restore the state
			fault = upgrade.RequireUpgraded(ctx, n.Host())
		}
		if fault == nil { // only now is the size known, and the group is not made before the stream ends
			fault = n.leases.room.admitImport(ctx, summary.Size)
		}
		to.CloseWithError(fault)
		if fault == nil {
			n.awaitStall(ctx, name, summary.Size)
			cancel()
		}
	})
	id, err := n.Host().Admin().ImportKeyspaceState(ctx, name, share.Reader(ctx, bufio.NewReaderSize(from, handOverBytes)))
	cancel()
	from.CloseWithError(context.Canceled)
	converting.Wait()
	switch {
	case fault != nil && !errors.Is(fault, context.Canceled):
		return flotilla.Imported{}, fileError(fault)
	case id == 0:
		return flotilla.Imported{}, err
	case err != nil:
		summary.Notes = append(summary.Notes, "not all replicas have the data yet, and writes need a majority of them: keep the file until flotilla status is healthy")
	}
	return flotilla.Imported{Group: id, Revision: summary.Revision, Notes: summary.Notes}, nil
}

// awaitStall returns when an import of size bytes has had its time, or waits only for nodes that are down.
func (n *Node) awaitStall(ctx context.Context, name string, size int64) {
	ctx, cancel := context.WithTimeout(ctx, importPatience+time.Duration(size/slowestImport)*time.Second)
	defer cancel()
	for pause.For(ctx, time.Second) == nil {
		view, up := n.Host().View(), n.Host().Reached()
		if id, named := view.Keyspace(name); named {
			g, _ := view.FindGroup(id)
			missing := slices.DeleteFunc(slices.Clone(g.Voters), func(id flotilla.NodeID) bool { return slices.Contains(g.Members.Voters, id) })
			if len(missing) > 0 && !slices.ContainsFunc(missing, func(id flotilla.NodeID) bool { return slices.Contains(up, id) }) {
				return
			}
		}
	}
}

// fileError gives an error of package etcdfile its code.
func fileError(err error) error {
	if fault, ok := errors.AsType[etcdfile.Fault](err); ok {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: fault.Error(), Cause: flotilla.ErrBadFile}
	}
	if quota, ok := errors.AsType[*etcdfile.QuotaError](err); ok {
		return &wire.Error{Code: wire.CodeTooLarge, Detail: quota.Error()}
	}
	if diskspace.Full(err) {
		return &wire.Error{Code: wire.CodeStorage, Detail: "no room for a temporary file: " + err.Error()}
	}
	return err
}
