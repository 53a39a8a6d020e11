package flotilla

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog/birth"
	"flotilla/catalog/starts"
	"flotilla/internal/recovery"
	"flotilla/internal/replica/repair"
	"flotilla/internal/testutil/probe"
	"flotilla/quictransport"
	"flotilla/raft/logstore"
)

// replaceWait bounds how long Open waits for the cluster to readmit this node, when its log cannot
// be opened at all.
const replaceWait = time.Minute

// replaceDisk asks the cluster to mark this node's data as lost, then marks the directory so that
// the next Open empties it and joins. Nothing changes before the cluster has agreed.
func (h *Host) replaceDisk(ctx context.Context) error {
	j := h.joiner()
	j.Generation = h.nextGeneration
	if h.transport != nil {
		j.Ask = h.transport.AskJoin
	}
	if err := j.Replace(ctx, h.tls, h.catalog.View(), h.cfg.Dir); err != nil {
		return err
	}
	h.abandonDirectory(fmt.Errorf("node %d: %w", h.identity.NodeID, ErrSuperseded))
	return nil
}

// replaceUnreadable calls replaceDisk if why, the error from opening the log, is a corruption.
func (h *Host) replaceUnreadable(ctx context.Context, why error) error {
	if !errors.As(why, new(*logstore.CorruptionError)) || !h.catalog.View().Born {
		return why
	}
	h.log.Error("the log cannot be opened: this node asks to rejoin the cluster", "error", why)
	late := fmt.Errorf("the other nodes have not readmitted it within %v: %w", replaceWait, context.DeadlineExceeded)
	ctx, cancel := context.WithTimeoutCause(ctx, replaceWait, late)
	defer cancel()
	if err := h.replaceDisk(ctx); err != nil {
		return errors.Join(why, err)
	}
	return errors.Join(h.Err(), why)
}

// ErrReverted says that the data directory is an older copy of itself or a clone: it lacks votes or
// entries that other nodes have seen it store. It comes with an *UnsafeError if the node cannot
// rejoin automatically.
var ErrReverted = starts.ErrReverted

// openStarts adds this start to the directory's history of process starts, before any peer can hear
// of it.
func (h *Host) openStarts(context.Context) (err error) {
	h.starts, err = starts.Open(starts.Config{
		Dir:         h.cfg.Dir,
		Generation:  h.identity.Generation,
		Incarnation: h.incarnation,
		Commits:     h.store.Commits,
		Trouble:     h.logStartsError,
	})
	if err != nil {
		return err
	}

	h.directory = &repair.Directory{
		Self:            h.identity.NodeID,
		Addr:            h.cfg.Listen,
		ElectionTimeout: h.cfg.ElectionTimeout,
		Starts:          h.starts,
		View:            h.catalog.View,
		Node:            rejoiner{h},
		Log:             h.log,
	}
	if why := h.starts.Err(); why != nil && len(h.members()) == 0 {
		return errors.Join(why, &UnsafeError{
			What: "no other node has what is missing",
			Next: fmt.Sprintf("put the newer files back if there are any, then remove the file %q from the directory to go on with what is there",
				starts.FileName),
		})
	}
	return nil
}

// closeStarts saves the record of starts a last time. If that fails, the record is a second old, as
// it is after a crash, so Close succeeds all the same.
func (h *Host) closeStarts(context.Context) error {
	if err := h.starts.Save(); err != nil {
		h.logStartsError(err)
	}
	return nil
}

func (h *Host) logStartsError(err error) { h.log.Warn("record of starts", "error", err) }

// quarantineAll takes every replica out of service. It also stops the steward, which would
// otherwise create and destroy replicas according to a catalog that is out of date.
func (h *Host) quarantineAll(why error) {
	h.stopSteward()
	for _, g := range h.store.Groups() {
		h.engine.Quarantine(g.Group, why)
	}
}

// handleRefusal handles a peer's refusal of this node that concerns its identity: the node was
// removed, replaced or cloned.
func (h *Host) handleRefusal(e quictransport.Event) {
	if h.detectSplitBrain(e) {
		return
	}
	// one peer may lie, so the local catalog must agree about the generation
	switch self := h.identity.NodeID; {
	case e.Said() == quictransport.ReasonGeneration && h.meta.generation(self) != h.identity.Generation:
		h.abandonDirectory(birth.RefusedGeneration(self))
	case e.Said() == quictransport.ReasonShutOut, e.Said() == quictransport.ReasonRemoved:
		h.handleBan(e)
	default:
		h.directory.HandleEvent(e)
	}
}

// rejoiner implements repair.Rejoiner.
type rejoiner struct{ *Host }

func (h rejoiner) Isolated() bool                      { return len(h.connected()) == 0 }
func (h rejoiner) Withdraw(why string) <-chan struct{} { return h.transport.Withdraw(why) }
func (h rejoiner) QuarantineAll(why error)             { h.quarantineAll(why) }
func (h rejoiner) Rejoin(ctx context.Context) error    { return h.replaceDisk(ctx) }
func (h rejoiner) Fail(why error)                      { h.fail(why) }

// peerContactElections is how many election timeouts a node that starts is given to meet the peers
// that run.
const peerContactElections = 3

// openRecovery shuts out the lost nodes that a recovery of group 0 has named, before any of them
// can connect. It also registers the services with which this node takes part in further
// recoveries.
func (h *Host) openRecovery(ctx context.Context) error {
	gone, err := recovery.LoadGone(h.cfg.Dir, h.identity.Generation)
	if err != nil {
		return err
	}

	h.transport.ShutOut(gone)
	survivor := &recovery.Survivor{
		Engine:    h.engine,
		Log:       h.store,
		Fence:     h.fence,
		View:      h.catalog.View,
		Gone:      gone,
		Propose:   h.meta.ProposeMeta,
		Top:       probe.From(ctx).TopLevel,
		Connected: func() []NodeID { return slices.Collect(maps.Keys(h.connected())) },
		Starting: func() bool {
			return time.Since(h.began) < peerContactElections*h.cfg.ElectionTimeout
		},
		Store: func(gone []NodeID) error {
			if err := recovery.StoreGone(h.cfg.Dir, h.identity.Generation, gone); err != nil {
				return err
			}
			h.transport.ShutOut(gone)
			h.log.Warn("group 0 is being recovered, and the nodes that are gone are shut out for good", "gone", gone)
			return nil
		},
	}
	survivor.Serve(probe.From(ctx).RecoveryServer(h, h.cfg.Dir))
	return nil
}
