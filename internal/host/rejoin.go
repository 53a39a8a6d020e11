package host

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/probe"
	"flotilla/internal/host/recovery"
	"flotilla/internal/host/recovery/passedover"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/host/starts"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
	"flotilla/raft/logstore"
)

// This file handles a node whose data directory cannot be used any more, because it is damaged, is
// an older copy of itself, or is not the one that the cluster has on record. Such a node rejoins:
//
//  1. It asks the cluster to admit a new generation in place of the old one. A generation
//     identifies one data directory of a node.
//  2. It marks the old directory as superseded, and stops.
//  3. The next Open sets the files aside and joins, and the node gets its replicas from its peers.
//
// To notice an older copy, each node keeps a history of its process starts (h.starts), which its
// peers compare with what they have seen. h.revertHandler acts on that evidence.

// rejoinTimeout is how long Open waits for the cluster to readmit this node, when its log cannot be
// opened at all.
const rejoinTimeout = time.Minute

// requestRejoin takes the first two steps of rejoining. It asks the cluster to mark this node's
// data as lost, and then marks the directory and stops the node. Nothing changes before the cluster
// has agreed.
func (h *Host) requestRejoin(ctx context.Context) error {
	// j makes this node's requests to join. Replace, below, asks the cluster to admit the
	// generation h.nextGeneration in place of the present one.
	j := h.joiner()
	j.Generation = h.nextGeneration
	// A running transport owns the node's socket, so the request must go through it.
	if h.transport != nil {
		j.Ask = h.transport.AskJoin
	}
	if err := j.Replace(ctx, h.tls, h.catalog.View(), h.cfg.Dir); err != nil {
		return err
	}
	h.abandonDirectory(fmt.Errorf("node %d: %w", h.identity.NodeID, ErrSuperseded))
	return nil
}

// rejoinIfLogCorrupt handles why, an error from opening the log. It calls requestRejoin if the log
// is corrupt, and the catalog shows that this node is bootstrapped (Born), so that there are
// members to ask. It always returns an error that includes why.
func (h *Host) rejoinIfLogCorrupt(ctx context.Context, why error) error {
	if !errors.As(why, new(*logstore.CorruptionError)) || !h.catalog.View().Born {
		return why
	}
	h.log.Error("the log cannot be opened: this node asks to rejoin the cluster", "error", why)
	late := fmt.Errorf("the other nodes have not readmitted it within %v: %w", rejoinTimeout, context.DeadlineExceeded)
	ctx, cancel := context.WithTimeoutCause(ctx, rejoinTimeout, late)
	defer cancel()
	if err := h.requestRejoin(ctx); err != nil {
		return errors.Join(why, err)
	}
	return errors.Join(h.Err(), why)
}

// openStarts adds this start to the directory's history of process starts, and sets up
// h.revertHandler. The start must be stored before any peer can hear of it. Otherwise, after a
// crash, the peer would know of a start that the history lacks, and the directory would look like
// an older copy of itself (reverted).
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

	h.revertHandler = &repair.Directory{
		Self:            h.identity.NodeID,
		Addr:            h.cfg.Listen,
		ElectionTimeout: h.cfg.ElectionTimeout,
		Starts:          h.starts,
		View:            h.catalog.View,
		Node:            rejoiner{h},
		Log:             h.log,
	}
	// The directory is known to be reverted, and the cluster has no other member from which the
	// node could get its data back.
	if why := h.starts.Err(); why != nil && len(h.otherMembers()) == 0 {
		return errors.Join(why, &catalog.UnsafeError{
			What: "no other node has what is missing",
			Next: fmt.Sprintf("put the newer files back if there are any, then remove the file %q from the directory to go on with what is there",
				starts.FileName),
		})
	}
	return nil
}

// closeStarts saves the history of starts a last time. A failure is only logged. The stored history
// is then at most a second old, which is no worse than after a crash.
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
// removed, replaced or cloned, or its program is too old.
func (h *Host) handleRefusal(e quictransport.Event) {
	// If this node is alone in its cluster, the event may show that an earlier cluster still runs.
	// splitbrain.go deals with that.
	if h.detectSplitBrain(e) {
		return
	}
	// e.Said() is the reason that the peer has given for closing the connection.
	switch self := h.identity.NodeID; {
	case e.Said() == quictransport.ReasonGeneration && h.isUndecided():
		syncutil.Notify(h.knownByOtherDisk)
	case e.Said() == quictransport.ReasonGeneration && h.meta.generation(self) != h.identity.Generation:
		// The peer has another generation on record for this node. A single peer may be wrong, so
		// the directory is abandoned only if the local catalog (h.meta) has another one too.
		h.abandonDirectory(bootstrap.RefusedGeneration(self))
	case e.Said() == quictransport.ReasonShutOut, e.Said() == quictransport.ReasonRemoved:
		// The peer says that a recovery has declared this node lost, or that it was removed.
		h.handleBan(e)
	case e.Said() == quictransport.ReasonOutdated:
		h.handleOutdated(e)
	default:
		// The refusal may still be evidence that the directory is reverted or cloned.
		h.revertHandler.HandleEvent(e)
	}
}

// rejoiner implements repair.Rejoiner, the operations of the node that h.revertHandler uses.
type rejoiner struct{ *Host }

func (h rejoiner) Accepting() []NodeID                 { return slices.Collect(maps.Keys(h.connected())) }
func (h rejoiner) Withdraw(why string) <-chan struct{} { return h.transport.Withdraw(why) }
func (h rejoiner) QuarantineAll(why error)             { h.quarantineAll(why) }
func (h rejoiner) Rejoin(ctx context.Context) error    { return h.requestRejoin(ctx) }
func (h rejoiner) Fail(why error)                      { h.fail(why) }

// peerContactElections is the number of election timeouts that a starting node is given to connect
// to all running peers. Until then, a recovery cannot conclude much from a missing connection.
const peerContactElections = 3

// openRecovery prepares this node for recoveries, in which an operator declares some nodes
// permanently lost (gone) and the others go on without them. It makes the transport refuse the
// nodes that an earlier recovery of group 0 has declared gone, before any of them can connect. It
// also registers the services with which this node takes part in further recoveries.
func (h *Host) openRecovery(ctx context.Context) error {
	gone, err := recovery.LoadGone(h.cfg.Dir, h.identity.Generation)
	if err != nil {
		return err
	}
	givenUp, err := recovery.LoadGivenUp(h.cfg.Dir, h.identity.Generation)
	if err != nil {
		return err
	}

	h.transport.ShutOut(gone)
	h.transport.GiveUp(givenUp)
	// A Survivor is this node's part in a recovery. probe.From returns hooks that only tests set.
	// Top, the highest upgrade level that the node claims to support, is therefore normally 0,
	// which stands for the highest level of this program.
	survivor := &recovery.Survivor{
		Engine:    h.engine,
		Log:       h.store,
		Fence:     h.epochFence,
		View:      h.catalog.View,
		Gone:      gone,
		Propose:   h.meta.ProposeMeta,
		Top:       probe.From(ctx).TopLevel,
		Connected: func() []NodeID { return slices.Collect(maps.Keys(h.connected())) },
		Starting: func() bool {
			return time.Since(h.engineStartedAt) < peerContactElections*h.cfg.ElectionTimeout
		},
		Keeper: passedover.New(h.ctx, h.cfg.Dir, h.store, h.catalog.View),
		Kept: func(folder string, groups int) {
			h.log.Warn("a recovery passes over replicas of this node, which are set aside",
				"folder", folder, "groups", groups, "next", "see `flotilla aside list`")
		},
		Store: func(gone []NodeID) error {
			if err := recovery.StoreGone(h.cfg.Dir, h.identity.Generation, gone); err != nil {
				return err
			}
			h.transport.ShutOut(gone)
			h.log.Warn("group 0 is being recovered, and the nodes that are gone are shut out for good", "gone", gone)
			return nil
		},
		Waiting:      h.steward.Waiting,
		GivenUp:      givenUp,
		StoreGivenUp: h.storeGivenUp,
	}
	survivor.Serve(probe.From(ctx).RecoveryServer(h, h.cfg.Dir))
	return nil
}
