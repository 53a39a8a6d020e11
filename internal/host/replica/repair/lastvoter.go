package repair

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/throttle"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// copyService asks a replica to make sure that it has a "copy": a snapshot with the whole state.
//
// A snapshot of a large state on disk may be only a reference to the machine's file. If that file
// is damaged, the replica fetches the state from a peer. A group's only voter cannot count on a
// peer, so it needs a copy from which to rebuild the file. It must have that copy before the other
// voters leave:
//  1. The steward at the leader, which changes the group's members, is about to propose a change
//     that leaves one voter. It calls copyService at that voter (PrepareLastVoter).
//  2. The voter runs a check (checkCopy). That writes a copy, or reads the existing one to
//     verify it.
//  3. A check can take longer than a call. So it runs in the background, and the steward repeats
//     the call until it gets the result (serveCopy).
//
// A copy is of use only if the log continues from its index. Only then can copy and log together
// rebuild the state.
var copyService = peerrpc.NewService("flotilla.copy", peerrpc.GroupID, peerrpc.Empty)

const (
	// copyCheckTTL is how long the result of a successful check is reused for further calls. The
	// steward repeats a call within a second.
	copyCheckTTL = 10 * time.Second
	// copyCheckChunk is how many bytes of a copy are read at a time. After each chunk, a pacer may
	// sleep to limit the rate.
	copyCheckChunk = 32 << 10
)

// PrepareLastVoter is called before the membership change in set is proposed for group id. If the
// change leaves a referable group with one voter, PrepareLastVoter first has that voter write a
// copy of its state, or verify the copy that it has. The voter's file or copy may have damage that
// no read has met yet, and the damage must be found while peers can still repair it.
func (r *Repairer) PrepareLastVoter(ctx context.Context, id wire.GroupID, set wire.ChangeSet) error {
	s, _ := r.cfg.Replicas.GroupStatus(id)
	// Work out the voters after the change. A node that a change names is a voter afterwards only
	// if that change promotes it.
	voters := slices.Clone(s.Members.Voters)
	for _, c := range set.Changes {
		voters = slices.DeleteFunc(voters, func(n wire.NodeID) bool { return n == c.Node })
		if c.Kind == wire.ChangePromote {
			voters = append(voters, c.Node)
		}
	}
	// Only a group that goes from several voters to one needs the check.
	if len(voters) != 1 || len(s.Members.Voters) == 1 || !r.mayBeReferableAtPeer(id) {
		return nil
	}

	if _, err := copyService.Call(ctx, r.cfg.Peers, voters[0], id); err != nil {
		return fmt.Errorf("node %d is to be the only voter, and has no copy of the state yet: %w", voters[0], err)
	}
	return nil
}

// mayBeReferableAtPeer reports whether another node's replica of group id may make references. Only
// that node knows: its program may have StateSize while this one does not yet.
func (r *Repairer) mayBeReferableAtPeer(id wire.GroupID) bool {
	return r.cfg.Catalog.IsReferable(id) || id != wire.MetadataGroup
}

// needsNoCopyCheck reports whether this node's replica of group id runs a machine that makes no
// references, and has none left from an earlier version of the program.
func (r *Repairer) needsNoCopyCheck(id wire.GroupID) bool {
	s, here := r.cfg.Replicas.GroupStatus(id)
	if !here || s.Err != nil || r.cfg.Catalog.IsReferable(id) {
		return false
	}
	_, logContinues := r.newestFullCopy(id)
	return logContinues
}

// serveCopy answers copyService. If the caller stops waiting, the check goes on, and the caller's
// next request waits for the same check.
func (r *Repairer) serveCopy(ctx context.Context, _ wire.NodeID, id wire.GroupID) (none peerrpc.None, _ error) {
	if r.needsNoCopyCheck(id) {
		return none, nil
	}
	check := r.beginCopyCheck(id)
	if check == nil {
		return none, &wire.Error{Code: wire.CodeStopped, Group: id}
	}

	select {
	case <-check.done:
	case <-ctx.Done():
		return none, &wire.Error{Code: wire.CodeTimeout, Group: id, Cause: context.Cause(ctx)}
	}

	// The check may be up to copyCheckTTL old, so look at the newest copy again. The log must still
	// continue from it. If it is later than the checked copy, it is as good, because it has only
	// just been written or received. If it is earlier, it has not been checked.
	if at, logContinues := r.newestFullCopy(id); check.err == nil && (!logContinues || at < check.index) {
		return none, &wire.Error{
			Code:   wire.CodeStorage,
			Group:  id,
			Detail: "the copy that was checked is gone",
		}
	}
	return none, check.err
}

// copyCheck is one run of checkCopy. index is the log index of the checked copy. index and err are
// set when done is closed.
type copyCheck struct {
	done  chan struct{}
	index wire.Index
	err   error
}

// copyChecks holds the checks that are under way or have recently succeeded, by group. The zero
// value is ready to use.
type copyChecks struct {
	running sync.WaitGroup

	mu      sync.Mutex
	byGroup map[wire.GroupID]*copyCheck
	pacer   *throttle.Pacer
	closed  bool
}

// beginCopyCheck returns the current check of group id, and begins one if there is none. It returns
// nil if the node is closing.
func (r *Repairer) beginCopyCheck(id wire.GroupID) *copyCheck {
	checks := &r.copies
	checks.mu.Lock()
	defer checks.mu.Unlock()
	if checks.closed {
		return nil
	}
	if checks.byGroup == nil {
		checks.byGroup = map[wire.GroupID]*copyCheck{}
		checks.pacer = throttle.NewAdaptive(r.cfg.Rate, r.cfg.Busy)
	}

	if check := checks.byGroup[id]; check != nil {
		return check
	}
	check := &copyCheck{done: make(chan struct{})}
	checks.byGroup[id] = check
	checks.running.Go(func() {
		// RunWithBackoff turns a panic into an error, and after one it fails further checks for a
		// while.
		check.err = r.cfg.Guard.RunWithBackoff(id, "the check of a snapshot", func() (err error) {
			check.index, err = r.checkCopy(r.ctx, id, checks.pacer)
			return err
		})
		close(check.done)
		// Keep a successful check in the map for a while, so that repeated calls reuse it.
		if check.err == nil {
			_ = syncutil.Sleep(r.ctx, copyCheckTTL) // it fails only if the node closes
		}
		checks.mu.Lock()
		defer checks.mu.Unlock()
		delete(checks.byGroup, id)
	})
	return check
}

// close waits for the running checks to end, and keeps new ones from beginning. Repairer.ctx must
// have ended, so that the checks stop.
func (c *copyChecks) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.running.Wait()
}

// checkCopy makes sure that group id has an intact copy from which its log continues, and returns
// the copy's index. If there is no such copy, checkCopy writes one, which reads the whole file of
// the keyspace. Otherwise it reads the existing copy. A damaged copy is set aside, and the next
// check goes on without it.
func (r *Repairer) checkCopy(ctx context.Context, id wire.GroupID, pacer *throttle.Pacer) (wire.Index, error) {
	at, logContinues := r.newestFullCopy(id)
	// Write a new copy if the log does not continue from the present one. Do so too if there is a
	// newer snapshot that is only a reference, because that is about to shorten the log.
	if _, newerReference := r.cfg.SnapshotReader.Referred(id); !logContinues || newerReference != nil {
		s, err := r.cfg.Snapshots.MakeSnapshot(ctx, id)
		return s.Index, err
	}
	// There is no snapshot, but the log is complete from its start and so can rebuild the state.
	if at == 0 {
		return 0, nil
	}

	// Read the copy to its end at a limited rate. Reading verifies its checksums.
	err := r.cfg.SnapshotReader.Load(id, at, func(state io.Reader) (err error) {
		for err == nil {
			var n int64
			n, err = io.CopyN(io.Discard, state, copyCheckChunk)
			err = cmp.Or(context.Cause(ctx), pacer.Wait(ctx, int(n)), err)
		}
		if err == io.EOF {
			return nil
		}
		return err
	})
	if err == nil {
		return at, nil
	}

	if ctx.Err() == nil { // Log the error too, because the caller may have stopped waiting.
		r.cfg.Log.Warn("the copy of a keyspace's last voter cannot be read", "group", id, "index", at, "error", err)
	}
	return 0, &wire.Error{
		Code:   wire.CodeStorage,
		Group:  id,
		Cause:  err,
		Detail: "its copy cannot be read",
	}
}
