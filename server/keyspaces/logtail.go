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

// A follower learns that a write is committed only after the client does, and may forget it in a
// crash. So without a leader, the last acknowledged writes are in the tail of its log, which it
// never applies. An export applies that tail to a copy of the state. The replica itself must stay
// as it is, because its leader may return and overwrite the tail.

const (
	// scratchDir holds that copy, in the data directory. One name is enough, because exports are
	// made one at a time.
	scratchDir = "export.tmp"
	// scratchMemory is the copy's mvcc.Options.Memory. Its cache and its unwritten changes each
	// take a sixteenth of that.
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
// log, including its tail. The caller holds tempFiles.converting.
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
	err = n.replayTail(ctx, id, live, copied)
	if hasAppliedAll() { // the group has a leader after all, and may have compacted its log
		return live.WriteState(w)
	} else if err != nil {
		return err
	}
	return copied.WriteState(w)
}

// replayTail gives copied the state of live, and applies the rest of the log to it.
func (n *Node) replayTail(ctx context.Context, id flotilla.GroupID, live, copied *mvcc.Machine) error {
	// Read the status before the capture, so that the capture has every command up to
	// status.Applied.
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
