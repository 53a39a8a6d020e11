package keyspaces

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"

	"flotilla"
	"flotilla/mvcc"
)

// This file exports a keyspace that has no leader, without losing its last writes.
//
// A client learns that its write is committed before all replicas do. A replica may also forget in
// a crash how far its log is committed. So once the quorum is gone, a survivor's log may end with
// acknowledged writes that it will never apply, even if it was the leader. The entries after the
// applied ones are called the tail.
//
// An export must include the tail. But the replica itself must not apply it, because the tail may
// also have entries that were never committed, which a later leader can overwrite. So the export
// copies the replica's state into a scratch store, applies the tail there, and writes out
// the result.

const (
	// scratchDir is the name of the scratch store's directory, in the data directory. One name is
	// enough, because exports are made one at a time.
	scratchDir = "export.tmp"
	// scratchMemory is the memory limit of the scratch store (mvcc.Options.Memory). The store uses
	// only a sixteenth of it for its cache, and another sixteenth for its unwritten changes.
	scratchMemory = 128 << 20
)

// logEnd identifies the last entry of a replica's log.
type logEnd struct {
	Term  flotilla.Term
	Index flotilla.Index
}

// compare orders two logs as a Raft election does: by the term of the last entry, and then by its
// index. The greater log is the more up to date.
func (e logEnd) compare(other logEnd) int {
	return cmp.Or(cmp.Compare(e.Term, other.Term), cmp.Compare(e.Index, other.Index))
}

// serveLogEnd answers another node that asks where this node's log of group id ends.
func (n *Node) serveLogEnd(_ context.Context, _ flotilla.NodeID, id flotilla.GroupID) (end logEnd, err error) {
	end.Index, end.Term, err = n.host.Group(id).LogEnd()
	return end, err
}

func (f *tempFiles) removeScratch() {
	// after a failure, the next export or start tries again
	_ = os.RemoveAll(filepath.Join(f.dir, scratchDir))
}

// writeWithTail writes to w the state that results from applying the whole local log of group id,
// including its tail. live is the replica's own machine. The caller holds tempFiles.converting,
// which lets only one export run.
func (n *Node) writeWithTail(ctx context.Context, id flotilla.GroupID, live *mvcc.Machine, w io.Writer) error {
	last, _, err := n.host.Group(id).LogEnd()
	if err != nil {
		return err
	}

	hasAppliedAll := func() bool {
		s, _ := n.host.Replica(id)
		return s.Applied >= last
	}
	if hasAppliedAll() {
		return live.WriteState(w)
	}

	n.tempFiles.removeScratch()
	defer n.tempFiles.removeScratch()
	scratch, err := mvcc.Open(filepath.Join(n.tempFiles.dir, scratchDir), mvcc.Options{
		NoSync:    true,
		Memory:    scratchMemory,
		FreeSpace: n.freeSpace,
	})
	if err != nil {
		return err
	}
	// Abandon closes the store without writing its changes to disk.
	defer scratch.Abandon()

	// Machine creates the group's machine in the scratch store, and Lookup returns it as a
	// *mvcc.Machine.
	if _, err := scratch.Machine(id); err != nil {
		return err
	}
	copied := scratch.Lookup(id)
	// The replica may apply the tail itself meanwhile, if the group gets a leader. It may then also
	// compact its log, so that the replay fails. In that case use the replica's state.
	err = n.replayTail(ctx, id, live, copied)
	if hasAppliedAll() {
		return live.WriteState(w)
	} else if err != nil {
		return err
	}
	return copied.WriteState(w)
}

// replayTail copies the state of the machine live into the machine copied, and then applies the
// rest of the log to copied.
func (n *Node) replayTail(ctx context.Context, id flotilla.GroupID, live, copied *mvcc.Machine) error {
	// The capture is a frozen copy of live's state. Read the status first, so that the capture has
	// every command up to status.Applied.
	status, _ := n.host.Replica(id)
	capture, err := live.Capture()
	if err != nil {
		return err
	}
	defer capture.Close()

	from, to := io.Pipe()
	var writing sync.WaitGroup
	defer writing.Wait()
	defer from.Close()

	// Stream the capture through the pipe into Restore. The guard turns a panic into an error, and
	// Share.Writer slows the stream down while the CPUs are contended.
	writing.Go(func() {
		to.CloseWithError(n.guard.Do(id, "an export", func() error {
			_, err := capture.WriteTo(n.Tenant(id).Share.Writer(ctx, to))
			return err
		}))
	})
	if err := copied.Restore(capture.Index, from); err != nil {
		return err
	}

	// Apply the entries that the copy lacks. Start after status.Applied if that is higher than the
	// capture's index. That happens if the last applied entries were Raft's own, such as membership
	// changes, which the machine does not see.
	return n.host.Group(id).ReadLogTail(max(capture.Index, status.Applied), func(batch []flotilla.Command) error {
		_, err := copied.Apply(batch)
		return errors.Join(err, ctx.Err())
	})
}
