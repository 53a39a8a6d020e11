package host

import (
	"context"
	"slices"
	"time"

	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/multiraft"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// This file keeps a group's only voter from serving out of a data directory that the cluster has
// replaced (DESIGN.md#empty-directories).
//
// Any other voter needs a peer to commit, and peers refuse such a directory. An only voter needs
// nobody. So after a start it is held: it takes no command and answers no query until group 0 has
// accepted its directory. Raft does not wait, and neither do the backup and exports, which may be
// the only way to the data (Group.Unheld).

// awaitAcceptance sets h.accepted once a linearizable read of group 0 shows this data directory as
// the node's. The local catalog alone proves nothing, because a replaced directory lists itself.
func (h *Host) awaitAcceptance() {
	select {
	case <-h.engine.Ready():
	case <-h.ctx.Done():
		return
	}
	for !h.isAccepted() {
		ctx, cancel := context.WithTimeout(h.ctx, leaderlessElections*h.cfg.ElectionTimeout)
		err := h.CatchUp(ctx, catalogsync.Strict)
		cancel()
		if err == nil && h.meta.generation(h.NodeID()) == h.dir.Identity.Generation {
			break
		}
		if syncutil.Sleep(h.ctx, h.cfg.Heartbeat) != nil {
			return
		}
	}
	h.accepted.Store(true)
}

// isAccepted reports whether group 0 has accepted this data directory since the start. A first
// start has just made the directory. The only voter of group 0 has nobody to ask, and must answer
// reads even if its disk is too full for an election.
func (h *Host) isAccepted() bool {
	if h.accepted.Load() || h.dir.IsFirstStart || h.alone() {
		return true
	}
	meta, _ := h.engine.GroupStatus(wire.MetadataGroup)
	return h.decidesAlone(&meta.Members)
}

// isUnacceptedAndCutOff reports whether any leader that the node reaches is its own, and held.
func (h *Host) isUnacceptedAndCutOff() bool { return !h.isAccepted() && len(h.connected()) == 0 }

// decidesAlone reports whether this node is a quorum of m by itself.
func (h *Host) decidesAlone(m *wire.Membership) bool {
	return len(m.Voters) > 0 && !voters.OutOfReach(m, []NodeID{h.NodeID()})
}

// isHeld reports whether this node is the only voter of a group, and must not serve it yet.
func (h *Host) isHeld(id GroupID) bool {
	if h.isAccepted() {
		return false
	}
	replica, here := h.engine.GroupStatus(id)
	if !here || replica.Err != nil {
		return false
	}
	// The catalog counts too, because a replica that replays its log passes through old members.
	entry, _ := h.View().PeekGroup(id)
	return h.decidesAlone(&replica.Members) || h.decidesAlone(&entry.Members)
}

// heldGroups returns the groups for which isHeld is true.
func (h *Host) heldGroups() (ids []GroupID) {
	if h.isAccepted() {
		return nil
	}
	return slices.DeleteFunc(h.Groups(), func(id GroupID) bool { return !h.isHeld(id) })
}

func (h *Host) heldError(id GroupID) error {
	return &Error{
		Code:  wire.CodeNoLeader,
		Group: id,
		Detail: "its only voter, node " + h.NodeID().String() + ", has started and waits for group 0 " +
			"to accept its data directory: start the nodes that are down",
	}
}

// Held reports whether this node is the group's only voter, and has yet to hear from group 0 that
// its data directory was not replaced.
func (g *Group) Held() bool {
	return g.isHeldAsSoleVoter() || (!g.unheld && g.id != wire.MetadataGroup && g.host.BelowMinLevel())
}

func (g *Group) isHeldAsSoleVoter() bool { return !g.unheld && g.host.isHeld(g.id) }

// Unheld returns a handle whose requests do not wait while the group is Held. It is for the backup
// and exports, and is exported for flotilla's own packages. What it commits may be lost.
func (g *Group) Unheld() *Group { return &Group{host: g.host, id: g.id, seen: g.seen, unheld: true} }

// refuseIfHeld returns an error while the group is held. Once the node has caught up with group 0,
// only one round trip is missing, so a request waits for that.
func (g *Group) refuseIfHeld(ctx context.Context) error {
	if err := g.checkMinLevel(ctx); err != nil {
		return err
	}
	h := g.host
	for waited := time.Duration(0); g.isHeldAsSoleVoter(); waited += membershipPoll {
		select {
		case <-h.engine.Ready():
		default:
			return h.heldError(g.id)
		}
		if waited >= h.cfg.ElectionTimeout || syncutil.Sleep(ctx, membershipPoll) != nil {
			return h.heldError(g.id)
		}
	}
	return nil
}

// isHeldForward reports whether another node's request is a command or a query of a held group.
// That node may have missed the replacement too.
func (h *Host) isHeldForward(request []byte) bool {
	return !h.isAccepted() && multiraft.IsForwardedToMachine(request) && h.isHeld(multiraft.ForwardedTo(request))
}

// withoutHeldReads drops the messages with which a read replica has a held group confirm a read.
func (h *Host) withoutHeldReads(msgs []wire.Message) []wire.Message {
	if h.isAccepted() {
		return msgs
	}
	return slices.DeleteFunc(slices.Clone(msgs), func(m wire.Message) bool {
		return m.Type == wire.MsgReadIndex && h.isHeld(m.Group)
	})
}
