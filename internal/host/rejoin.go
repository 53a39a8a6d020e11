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
	"flotilla/internal/host/datadir"
	"flotilla/internal/host/probe"
	"flotilla/internal/host/recovery"
	"flotilla/internal/host/recovery/passedover"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
)

// This file handles a node whose data directory cannot be used any more, because it is damaged, is
// an older copy of itself, or is not the one that the cluster has on record. Such a node rejoins:
//
//  1. It asks the cluster to admit a new generation in place of the old one. A generation
//     identifies one data directory of a node.
//  2. It marks the old directory as superseded, and stops.
//  3. The next Open sets the files aside and joins, and the node gets its replicas from its peers.
//
// To notice an older copy, each node keeps a history of its process starts (h.dir.Starts), which
// its peers compare with what they have seen. h.revertHandler acts on that evidence.

// requestRejoin takes the first two steps of rejoining. It asks the cluster to mark this node's
// data as lost, and then marks the directory and stops the node. Nothing changes before the cluster
// has agreed.
func (h *Host) requestRejoin(ctx context.Context) error {
	if err := h.dir.RequestRejoin(ctx, h.transport); err != nil {
		return err
	}
	h.abandonDirectory(fmt.Errorf("node %d: %w", h.NodeID(), datadir.ErrSuperseded))
	return nil
}

// abandonDirectory stops a node that cannot go on with its data directory. The argument why is the
// reason. If that is an UnsafeError, and the cluster has not registered this directory's generation
// for the node, the directory is also marked as superseded. The next Open then sets its files
// aside, and joins the cluster.
//
// It also stops the steward. No update reaches the local catalog any more, so the steward would
// never see a task done, and would repeat it without any backoff.
func (h *Host) abandonDirectory(why error) {
	h.abandonOnce.Do(func() {
		if h.stopSteward != nil { // it is nil until Open starts the node
			h.stopSteward()
		}
		if errors.As(why, new(*catalog.UnsafeError)) && h.meta.generation(h.NodeID()) != h.dir.Identity.Generation {
			why = errors.Join(
				fmt.Errorf("node %d: %w", h.NodeID(), datadir.ErrSuperseded),
				bootstrap.MarkSuperseded(h.cfg.Dir, h.meta.View()),
			)
		}
		h.fail(why)
	})
}

// quarantineAll takes every replica out of service. It also stops the steward, which would
// otherwise create and destroy replicas according to a catalog that is out of date.
func (h *Host) quarantineAll(why error) {
	h.stopSteward()
	for _, g := range h.dir.Log.Groups() {
		h.engine.Quarantine(g.Group, why)
	}
}

// handleRefusal handles a peer's refusal of this node that concerns its identity: the node was
// removed, replaced or cloned, or its program is too old.
func (h *Host) handleRefusal(e quictransport.Event) {
	// The event may show that an earlier cluster still runs. refounded.go deals with that.
	if h.detectSplitBrain(e) {
		return
	}
	// e.Said() is the reason that the peer has given for closing the connection.
	switch self := h.NodeID(); {
	case e.Said() == quictransport.ReasonGeneration && h.isUndecided():
		syncutil.Notify(h.founding.knownByOtherDisk)
	case e.Said() == quictransport.ReasonGeneration && h.meta.generation(self) != h.dir.Identity.Generation:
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
	gone, err := recovery.LoadGone(h.cfg.Dir, h.dir.Identity.Generation)
	if err != nil {
		return err
	}
	givenUp, err := recovery.LoadGivenUp(h.cfg.Dir, h.dir.Identity.Generation)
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
		Log:       h.dir.Log,
		Fence:     h.epochFence,
		View:      h.View,
		Gone:      gone,
		Propose:   h.meta.ProposeMeta,
		Machine:   h.machines.TypeOf,
		Top:       probe.From(ctx).TopLevel,
		Connected: func() []NodeID { return slices.Collect(maps.Keys(h.connected())) },
		Starting: func() bool {
			return h.isJoiningAgain() || time.Since(h.engineStartedAt) < peerContactElections*h.cfg.ElectionTimeout
		},
		Keeper: passedover.New(h.ctx, h.cfg.Dir, h.dir.Log, h.View).Beside(h.machines),
		Kept: func(folder string, groups int) {
			h.log.Warn("a recovery does not use some replicas of this node, so they are set aside",
				"folder", folder, "groups", groups, "next", "see `flotilla aside list`")
		},
		Store: func(gone []NodeID) error {
			if err := recovery.StoreGone(h.cfg.Dir, h.dir.Identity.Generation, gone); err != nil {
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
