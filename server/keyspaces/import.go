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
	"flotilla/internal/format/level"
	"flotilla/internal/replica/guard"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/tenant/fair"
	"flotilla/internal/tenant/revisions"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/etcdfile"
	"flotilla/mvcc/state"
	"flotilla/raft/wire"
)

const (
	// maxImports bounds the imports that a node runs at once. Others wait.
	maxImports = 2
	// An import that has its file may take importTimeout, and a second for each minImportRate bytes.
	importTimeout = 2 * time.Minute
	minImportRate = 1 << 20
	// pipeBufferBytes is buffered at each end of the pipe between converting and staging, so that both work at the same time.
	pipeBufferBytes = 512 << 10
)

// Import implements flotilla.EtcdFiles. Programs call Admin.ImportKeyspace.
func (n *Node) Import(ctx context.Context, name string, r io.Reader, quota int64) (flotilla.Imported, error) {
	return n.RestoreKeyspace(ctx, name, r, flotilla.RestoreOptions{Quota: quota})
}

// producer writes the state of a new keyspace to w.
type producer func(ctx context.Context, w io.Writer) (etcdfile.Summary, error)

// converted returns the producer of the state in a snapshot of etcd.
func (n *Node) converted(share *fair.Share, snapshot io.Reader, quota int64) producer {
	return func(ctx context.Context, w io.Writer) (etcdfile.Summary, error) {
		return etcdfile.ToState(ctx, w, share.Reader(ctx, snapshot), n.files.dir, quota)
	}
}

// create makes a keyspace of what produce writes. With replace it takes the name from the keyspace that has it.
func (n *Node) create(ctx context.Context, name string, replace bool, produce producer) (flotilla.Imported, error) {
	share := n.tenants.scheduler.Share() // the keyspace has no group yet
	return n.createBy(ctx, name, share, produce, func(ctx context.Context, r io.Reader) (flotilla.Imported, error) {
		return n.adopt(ctx, name, replace, r)
	})
}

// createBy has adopt make a keyspace of what produce writes.
func (n *Node) createBy(ctx context.Context, name string, share *fair.Share, produce producer,
	adopt func(context.Context, io.Reader) (flotilla.Imported, error),
) (flotilla.Imported, error) {
	if err := n.files.imports.Acquire(ctx, 1); err != nil {
		return flotilla.Imported{}, err
	}
	defer n.files.imports.Release(1)
	ctx, cancel := context.WithCancel(ctx)
	var (
		producing sync.WaitGroup
		summary   etcdfile.Summary
		fault     error
	)
	from, to := io.Pipe()
	defer from.Close() // these two release the producer if adopt panics
	defer cancel()
	producing.Go(func() {
		defer n.guard.Recover(guard.NoGroup, "an import", nil)
		buffered := bufio.NewWriterSize(share.Writer(ctx, to), pipeBufferBytes)
		// The size is known only in the end, and the group is not made before the stream ends.
		fault = n.guard.Do(guard.NoGroup, "an import", func() (err error) {
			if summary, err = n.leases.diskSpace.admitted(produce)(ctx, buffered); err == nil {
				err = buffered.Flush()
			}
			if err == nil && summary.HasAuth { // a node of 0.2 could not restore the state
				err = n.Host().Admin().RequireLevel(ctx, level.Tenants, "an import with users")
			}
			return err
		})
		to.CloseWithError(fault)
		if fault == nil {
			n.awaitStall(ctx, name, summary.Size)
			cancel()
		}
	})
	made, err := adopt(ctx, share.Reader(ctx, bufio.NewReaderSize(from, pipeBufferBytes)))
	cancel()
	from.CloseWithError(context.Canceled)
	producing.Wait()
	switch {
	case fault != nil && !errors.Is(fault, context.Canceled):
		return flotilla.Imported{}, fileError(fault)
	case err != nil:
		return flotilla.Imported{}, err
	}
	made.Revision, made.Notes = summary.Revision, append(made.Notes, summary.Notes...)
	if revisions.Long(made.Revision) {
		made.Notes = append(made.Notes, revisions.Warning)
	}
	return made, nil
}

// adopt makes a keyspace of a state.
func (n *Node) adopt(ctx context.Context, name string, replace bool, r io.Reader) (made flotilla.Imported, err error) {
	if replace {
		return n.replace(ctx, name, r)
	}
	if made.Group, err = n.Host().Admin().ImportKeyspaceState(ctx, name, r); made.Group == 0 {
		return made, err
	}
	if err != nil {
		made.Notes = []string{"not all replicas have the data yet, and writes need a majority of them: keep the file until flotilla status is healthy"}
	}
	return made, nil
}

// awaitStall returns when an import of size bytes has timed out, or waits only for nodes that are down.
func (n *Node) awaitStall(ctx context.Context, name string, size int64) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout+time.Duration(size/minImportRate)*time.Second)
	defer cancel()
	before, _ := n.Host().View().Keyspace(name) // the one that a restore replaces
	for syncutil.Sleep(ctx, time.Second) == nil {
		view, up := n.Host().View(), n.Host().Reached()
		if id, named := view.Keyspace(name); named && id != before {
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
	if errors.Is(err, state.ErrInvalid) {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: err.Error(), Cause: flotilla.ErrBadFile}
	}
	if quota, ok := errors.AsType[*etcdfile.QuotaError](err); ok {
		return &wire.Error{Code: wire.CodeTooLarge, Detail: quota.Error()}
	}
	if fileutil.IsDiskFull(err) {
		return &wire.Error{Code: wire.CodeStorage, Detail: "no room for a temporary file: " + err.Error()}
	}
	return err
}
