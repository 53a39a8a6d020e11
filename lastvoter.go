package flotilla

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"flotilla/internal/pace"
	"flotilla/internal/pause"
	"flotilla/raft/wire"
)

// copyService has a replica make sure that it can rebuild its keyspace's file without a peer. The request is the group's id, and the
// reply is empty.
const copyService = "flotilla.copy"

const (
	// copyCheckLasts is for how long a check that has succeeded answers further calls. The steward repeats a call within a second.
	copyCheckLasts = 10 * time.Second
	// copyCheckPiece is how many bytes of a copy are read between two calls of the pacer.
	copyCheckPiece = 32 << 10
)

// prepareLastVoter is called before set is proposed. If that leaves a keyspace with one voter, it has that one write or read a copy of
// its state first. Its file or its copy may have damage that no read has met yet, and that must be found while peers can still mend it.
func (h *Host) prepareLastVoter(ctx context.Context, id GroupID, set wire.ChangeSet) error {
	s, _ := h.engine.GroupStatus(id)
	voters := slices.Clone(s.Members.Voters)
	for _, c := range set.Changes {
		voters = slices.DeleteFunc(voters, func(n NodeID) bool { return n == c.Node })
		if c.Kind == wire.ChangePromote {
			voters = append(voters, c.Node)
		}
	}
	if len(voters) != 1 || len(s.Members.Voters) == 1 || !h.cfg.isKeyspace(h.placed(id).Kind) {
		return nil
	}
	if last, _ := h.catalog.View().Topology.Find(voters[0]); !last.Upgraded { // version 0.2 always writes copies
		return nil
	}
	if _, err := h.Call(ctx, voters[0], copyService, wire.AppendUint(nil, uint64(id))); err != nil {
		return fmt.Errorf("node %d is to be the only voter, and has no copy of the state yet: %w", voters[0], err)
	}
	return nil
}

// serveCopy answers copyService. If the caller leaves, the check goes on, and its next call finds it.
func (h *Host) serveCopy(ctx context.Context, _ NodeID, request []byte) ([]byte, error) {
	r := wire.NewReader(request)
	id := GroupID(r.UintMax(wire.MaxNumber))
	if err := r.Done(); err != nil {
		return nil, &Error{Code: CodeBadRequest, Group: id, Cause: err}
	}
	c := h.beginCopyCheck(id)
	if c == nil {
		return nil, &Error{Code: wire.CodeStopped, Group: id}
	}
	select {
	case <-c.done:
	case <-ctx.Done():
		return nil, &Error{Code: CodeTimeout, Group: id, Cause: context.Cause(ctx)}
	}
	// A later copy than the one that was read has only just been written or received. An earlier one is unread.
	if at, ok := h.ownCopy(id); c.err == nil && (!ok || at < c.index) {
		return nil, &Error{Code: CodeStorage, Group: id, Detail: "the copy that was checked is gone"}
	}
	return nil, c.err
}

// copyCheck is one run of checkCopy. Its results are set when done is closed.
type copyCheck struct {
	done  chan struct{}
	index Index
	err   error
}

// copyChecks lists those that are under way or have lately succeeded. The zero value is ready.
type copyChecks struct {
	running sync.WaitGroup

	mu     sync.Mutex
	of     map[GroupID]*copyCheck
	pacer  *pace.Pacer
	closed bool
}

// beginCopyCheck returns the listed check of group id, and begins one if there is none. If the node closes, it returns nil.
func (h *Host) beginCopyCheck(id GroupID) *copyCheck {
	all := &h.copies
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.closed {
		return nil
	}
	if all.of == nil {
		all.of, all.pacer = map[GroupID]*copyCheck{}, pace.Hurried(h.cfg.SnapshotRate, h.engine.Busy)
	}
	if c := all.of[id]; c != nil {
		return c
	}
	c := &copyCheck{done: make(chan struct{})}
	all.of[id] = c
	all.running.Go(func() {
		c.index, c.err = h.checkCopy(h.life, id, all.pacer)
		close(c.done)
		if c.err == nil {
			_ = pause.For(h.life, copyCheckLasts) // it fails only if the node closes
		}
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.of, id)
	})
	return c
}

// close waits for the checks, and allows no further one. Host.life must have ended.
func (c *copyChecks) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.running.Wait()
}

// checkCopy makes sure that group id has an intact copy that its log continues, and returns its index. Writing a copy reads the whole
// file of the keyspace. A copy that is there already is read instead. If that is damaged, it is set aside, and the next check goes on
// without it.
func (h *Host) checkCopy(ctx context.Context, id GroupID, pacer *pace.Pacer) (Index, error) {
	at, ok := h.ownCopy(id)
	if _, newer := h.shelf.Referred(id); !ok || newer != nil { // a newer reference is about to shorten the log
		s, err := h.engine.MakeSnapshot(ctx, id)
		return s.Index, err
	}
	if at == 0 {
		return 0, nil
	}
	err := h.shelf.Load(id, at, func(state io.Reader) (err error) {
		for err == nil {
			var n int64
			n, err = io.CopyN(io.Discard, state, copyCheckPiece)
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
		h.log.Warn("the copy of a keyspace's last voter cannot be read", "group", id, "index", at, "error", err)
	}
	return 0, &Error{Code: CodeStorage, Group: id, Cause: err, Detail: "its copy cannot be read"}
}
