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
// A client is told that a write is committed before the followers are, and a follower may forget
// that news in a crash. So once the leader is gone, a follower's log may end with acknowledged
// writes that it will never apply. The entries after the applied ones are called the tail.
//
// An export must include the tail. But the replica itself must not apply it, because the leader may
// return and overwrite those entries. So the export copies the replica's state into a scratch
// store, applies the tail there, and writes out the result.

const (
	// scratchDir holds the scratch store, in the data directory. One name is enough, because
	// exports are made one at a time.
	scratchDir = "export.tmp"
	// scratchMemory is the scratch store's mvcc.Options.Memory. Its cache and its unwritten changes
	// each take a sixteenth of that.
	scratchMemory = 128 << 20
)

// logEnd is the last entry of a replica's log.
type logEnd struct {
	Term  flotilla.Term
	Index flotilla.Index
}

// compare orders logs as an election does.
func (e logEnd) compare(other logEnd) int {
	return cmp.Or(cmp.Compare(e.Term, other.Term), cmp.Compare(e.Index, other.Index))
}

func (n *Node) serveLogEnd(_ context.Context, _ flotilla.NodeID, id flotilla.GroupID) (end logEnd, err error) {
	end.Index, end.Term, err = n.host.Group(id).LogEnd()
	return end, err
}

func (f *tempFiles) removeScratch() {
	_ = os.RemoveAll(filepath.Join(f.dir, scratchDir)) // the next export or start tries again
}

// writeWithTail is a stateWriter. It writes the state that results from applying the whole local
// log, including its tail. live is the replica's own machine. The caller holds
// tempFiles.converting, which lets only one export run.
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
	defer scratch.Abandon()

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

// replayTail gives copied the state of live, and applies the rest of the log to it.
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

	writing.Go(func() {
		to.CloseWithError(n.guard.Do(id, "an export", func() error {
			_, err := capture.WriteTo(n.Tenant(id).Share.Writer(ctx, to))
			return err
		}))
	})
	if err := copied.Restore(capture.Index, from); err != nil {
		return err
	}

	// Apply the entries that the copy lacks. status.Applied is beyond the capture's index if the
	// last applied entries were no commands of the keyspace.
	return n.host.Group(id).ReadLogTail(max(capture.Index, status.Applied), func(batch []flotilla.Command) error {
		_, err := copied.Apply(batch)
		return errors.Join(err, ctx.Err())
	})
}
