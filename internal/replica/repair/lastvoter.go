package repair

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/throttle"
	"flotilla/raft/wire"
)

// copyService has a replica make sure that it can rebuild its keyspace's file without a peer.
var copyService = peerrpc.NewService("flotilla.copy", peerrpc.GroupID, peerrpc.Empty)

const (
	// copyCheckTTL is for how long a check that has succeeded answers further calls. The steward
	// repeats a call within a second.
	copyCheckTTL = 10 * time.Second
	// copyCheckChunk is how many bytes of a copy are read between two calls of the pacer.
	copyCheckChunk = 32 << 10
)

// PrepareLastVoter is called before set is proposed. If that leaves a keyspace with one voter, it
// has that one write or read a copy of its state first. Its file or its copy may have damage that
// no read has met yet, and that must be found while peers can still repair it.
func (r *Repairer) PrepareLastVoter(ctx context.Context, id wire.GroupID, set wire.ChangeSet) error {
	s, _ := r.cfg.Replicas.GroupStatus(id)
	voters := slices.Clone(s.Members.Voters)
	for _, c := range set.Changes {
		voters = slices.DeleteFunc(voters, func(n wire.NodeID) bool { return n == c.Node })
		if c.Kind == wire.ChangePromote {
			voters = append(voters, c.Node)
		}
	}
	if len(voters) != 1 || len(s.Members.Voters) == 1 || !r.cfg.Catalog.IsKeyspace(id) {
		return nil
	}

	view := r.cfg.Catalog.View()
	// version 0.2 always writes copies
	if last, _ := view.Topology.Find(voters[0]); last.Generation != 0 && !last.Upgraded && !view.Upgraded {
		return nil
	}
	if _, err := copyService.Call(ctx, r.cfg.Peers, voters[0], id); err != nil {
		return fmt.Errorf("node %d is to be the only voter, and has no copy of the state yet: %w", voters[0], err)
	}
	return nil
}

// serveCopy answers copyService. If the caller leaves, the check goes on, and its next call
// finds it.
func (r *Repairer) serveCopy(ctx context.Context, _ wire.NodeID, id wire.GroupID) (none peerrpc.None, _ error) {
	c := r.beginCopyCheck(id)
	if c == nil {
		return none, &wire.Error{Code: wire.CodeStopped, Group: id}
	}

	select {
	case <-c.done:
	case <-ctx.Done():
		return none, &wire.Error{Code: wire.CodeTimeout, Group: id, Cause: context.Cause(ctx)}
	}

	// A later copy than the one that was read has only just been written or received. An earlier
	// one is unread.
	if at, ok := r.ownCopy(id); c.err == nil && (!ok || at < c.index) {
		return none, &wire.Error{
			Code:   wire.CodeStorage,
			Group:  id,
			Detail: "the copy that was checked is gone",
		}
	}
	return none, c.err
}

// copyCheck is one run of checkCopy. Its results are set when done is closed.
type copyCheck struct {
	done  chan struct{}
	index wire.Index
	err   error
}

// copyChecks lists those that are under way or have lately succeeded. The zero value is ready.
type copyChecks struct {
	running sync.WaitGroup

	mu     sync.Mutex
	of     map[wire.GroupID]*copyCheck
	pacer  *throttle.Pacer
	closed bool
}

// beginCopyCheck returns the listed check of group id, and begins one if there is none. If the node
// closes, it returns nil.
func (r *Repairer) beginCopyCheck(id wire.GroupID) *copyCheck {
	all := &r.copies
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.closed {
		return nil
	}
	if all.of == nil {
		all.of, all.pacer = map[wire.GroupID]*copyCheck{}, throttle.NewAdaptive(r.cfg.Rate, r.cfg.Busy)
	}

	if c := all.of[id]; c != nil {
		return c
	}
	c := &copyCheck{done: make(chan struct{})}
	all.of[id] = c
	all.running.Go(func() {
		c.err = r.cfg.Guard.Persist(id, "the check of a snapshot", func() (err error) {
			c.index, err = r.checkCopy(r.ctx, id, all.pacer)
			return err
		})
		close(c.done)
		if c.err == nil {
			_ = syncutil.Sleep(r.ctx, copyCheckTTL) // it fails only if the node closes
		}
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.of, id)
	})
	return c
}

// close waits for the checks, and allows no further one. Repairer.ctx must have ended.
func (c *copyChecks) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.running.Wait()
}

// checkCopy makes sure that group id has an intact copy that its log continues, and returns its
// index. Writing a copy reads the whole file of the keyspace. A copy that is there already is read
// instead. If that is damaged, it is set aside, and the next check goes on without it.
func (r *Repairer) checkCopy(ctx context.Context, id wire.GroupID, pacer *throttle.Pacer) (wire.Index, error) {
	at, ok := r.ownCopy(id)
	// a newer reference is about to shorten the log
	if _, newer := r.cfg.SnapshotReader.Referred(id); !ok || newer != nil {
		s, err := r.cfg.Snapshots.MakeSnapshot(ctx, id)
		return s.Index, err
	}
	if at == 0 {
		return 0, nil
	}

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

	if ctx.Err() == nil { // the caller may have left
		r.cfg.Log.Warn("the copy of a keyspace's last voter cannot be read", "group", id, "index", at, "error", err)
	}
	return 0, &wire.Error{
		Code:   wire.CodeStorage,
		Group:  id,
		Cause:  err,
		Detail: "its copy cannot be read",
	}
}
