package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/datadir"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file lets a node that has lost its disk join its cluster again while it runs
// (DESIGN.md#wiped-nodes).
//
// Started with Config.InitialCluster, such a node bootstraps, and waits for the listed nodes. One
// of them refuses it, because it knows the node by another data directory. No peer has counted on
// the new directory, so the node keeps its identity and its transport, and takes these steps:
//
//  1. It marks the directory as superseded. After a crash or an error in a later step, the next
//     Open therefore joins, and sets aside whatever data the directory has.
//  2. It ends the replicas that it has bootstrapped, so that no peer ever gets their vote.
//  3. It asks a member to admit this directory, as any joining node does.
//  4. It starts group 0 from the member's catalog, and removes the mark.
//
// The steward then creates the other replicas. Until the node knows which of the two it is, a
// founder or a member that has lost its disk, it is undecided (undecided.go). It drops Raft
// messages, and neither runs its steward nor registers.

// errJoiningAgain is the fault of the bootstrapped replica of group 0 during steps 2 and 3.
var errJoiningAgain = errors.New("this node has lost its disk, and is joining its cluster again")

// maxRemovals bounds the replicas that step 2 removes at once. Their commits of the log are shared.
const maxRemovals = 64

// joinAfterLostDisk takes the steps above. An error ends the node. ctx must end if the node fails.
func (h *Host) joinAfterLostDisk(ctx context.Context) error {
	// A new list of addresses would still be announced after the join, against another catalog.
	if !h.dir.NeverParticipated() || h.dir.AddrChange != nil {
		return bootstrap.RefusedGeneration(h.NodeID())
	}
	h.log.Warn("the cluster knows this node with another disk: joining again")
	h.founding.lostDisk.Store(true)
	if err := bootstrap.MarkSuperseded(h.cfg.Dir, h.View()); err != nil {
		return err
	}

	// Under an earlier version, a group with one voter took writes while the node was undecided.
	if h.machines.HoldsCommands() {
		return h.supersededBecause(errors.New("it has taken writes, which are to be set aside"))
	}

	h.engine.Quarantine(wire.MetadataGroup, errJoiningAgain)
	if err := h.removeDataReplicas(ctx); err != nil {
		return h.supersededBecause(err)
	}
	start, err := h.askForAdmission(ctx)
	if err == nil {
		err = h.restartMetadata(ctx, &start)
	}
	if err != nil {
		return h.supersededBecause(err)
	}
	h.log.Info("the cluster has admitted this node's new disk")
	return nil
}

// isJoiningAgain reports whether the node is in the course of joinAfterLostDisk.
func (h *Host) isJoiningAgain() bool { return h.isUndecided() && h.founding.lostDisk.Load() }

// supersededBecause is the error of a node that could not join while it runs.
func (h *Host) supersededBecause(err error) error {
	return fmt.Errorf("node %d: %w: %w", h.NodeID(), datadir.ErrSuperseded, err)
}

// removeDataReplicas removes all replicas but that of group 0. A machine whose state was refused is
// not closed, so that state stays.
func (h *Host) removeDataReplicas(ctx context.Context) error {
	groups := h.dir.Log.Groups()
	errs := make([]error, len(groups))
	slots := make(chan struct{}, maxRemovals)
	var removals sync.WaitGroup
	for i, g := range groups {
		if g.Group == wire.MetadataGroup {
			continue
		}
		slots <- struct{}{}
		removals.Go(func() {
			defer func() { <-slots }()
			errs[i] = h.removeReplica(ctx, g.Group)
		})
	}
	removals.Wait()
	return errors.Join(errs...)
}

// removeReplica removes a replica, and waits if the repairer is just restarting it.
func (h *Host) removeReplica(ctx context.Context, id GroupID) error {
	for {
		err := stewardHost{h}.Remove(ctx, id)
		if wire.CodeOf(err) != wire.CodeOverloaded || syncutil.Sleep(ctx, h.cfg.Heartbeat) != nil {
			return err
		}
	}
}

// askForAdmission asks the listed nodes to admit this data directory, until one of them does.
func (h *Host) askForAdmission(ctx context.Context) (steward.Start, error) {
	j := h.dir.Joiner()
	j.Generation, j.Ask, j.Members = h.dir.Identity.Generation, h.transport.AskJoin, nil
	for _, n := range h.View().Topology.Nodes {
		if n.ID == h.NodeID() {
			j.Addr = n.Addr
		} else {
			j.Members = append(j.Members, n.Addr)
		}
	}

	start, err := j.Admit(ctx)
	if err == nil && start.Identity != h.dir.Identity {
		err = errors.New("a node of another cluster has answered")
	}
	return start, err
}

// restartMetadata replaces the bootstrapped replica of group 0 by one that begins at start.
func (h *Host) restartMetadata(ctx context.Context, start *steward.Start) error {
	err := h.engine.RestartGroup(ctx, wire.MetadataGroup, multiraft.Restart{
		Config: func(*multiraft.GroupConfig) multiraft.GroupConfig {
			fault := h.adoptCatalog(start)
			c := h.machines.GroupConfig(h.dir.Group(wire.MetadataGroup))
			c.Campaign, c.Fault = false, fault
			return c
		},
	})
	if err != nil {
		return err
	}
	if s, _ := h.engine.GroupStatus(wire.MetadataGroup); s.Err != nil {
		return s.Err
	}
	return bootstrap.Unmark(h.cfg.Dir)
}

// adoptCatalog makes a member's catalog this node's. It also stores it as a snapshot, to which the
// engine moves the log of group 0 when the replica starts. The replica must be at rest.
func (h *Host) adoptCatalog(start *steward.Start) error {
	var state bytes.Buffer
	if _, err := start.View.WriteState(&state); err != nil {
		return err
	}
	if err := h.meta.Restore(start.Base.Index, bytes.NewReader(state.Bytes())); err != nil {
		return err
	}
	at := wire.Snapshot{Index: start.Base.Index, Term: start.Base.Term, Membership: start.Base.Members}
	return h.snapshotStore.Save(wire.MetadataGroup, at, func(w io.Writer) error {
		_, err := state.WriteTo(w)
		return err
	})
}
