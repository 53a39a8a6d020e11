package host

import (
	"context"
	"errors"
	"iter"
	"log/slog"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/nodelog"
	"flotilla/internal/host/steward"
	"flotilla/internal/sys/udpsock"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/snapshotstream/courier"
)

// The packages from which a Host is built never write to the log. They call the Host with typed
// events instead. This file has those callbacks: each turns an event into a log line, and some also
// pass it on, to the listeners of Host.Events or to other parts of the Host.

// logEvent logs an event of the store that holds the Raft log.
func (h *Host) logEvent(e logstore.Event) { eventlog.Write(h.log, nodelog.Level(e), "log", e) }

// engineEvent logs and publishes an event of the engine, which runs the node's Raft groups.
func (h *Host) engineEvent(e multiraft.Event) {
	level := nodelog.Level(e)
	if q, ok := e.(multiraft.GroupQuarantined); ok && errors.Is(q.Err, bootstrap.ErrRemoved) {
		// When the node is removed from the cluster, every replica is taken out of service
		// (quarantined) with this error. The node logs its removal once, so a line for each replica
		// would add nothing.
		level = slog.LevelDebug
	}

	if q, ok := e.(multiraft.GroupQuarantined); ok && errors.Is(q.Err, errJoiningAgain) {
		level = slog.LevelDebug // joinAfterLostDisk has logged that
	}

	// Thousands of groups can have the same event at the same time, as after a restart. h.bursts
	// then replaces most of the lines by a count. BurstGroup is 0 for an event that must always
	// be logged.
	h.bursts.Write(h.log, level, "raft", uint64(nodelog.BurstGroup(e)), e)
	h.events.Publish(e)
	switch e := e.(type) {
	case multiraft.RequestPanicked:
		// h.guard keeps a record of the panics on this node. RecordCaught ignores an error that is
		// no panic.
		h.guard.RecordCaught(e.Group, "the state machine's "+e.Method, e.Err)
	case multiraft.GroupQuarantined:
		h.guard.RecordCaught(e.Group, "the state machine", e.Err)
	case multiraft.MembershipChanged, multiraft.LeaderChanged:
		if h.steward != nil { // events can arrive before Open has created the steward
			h.steward.Wake()
		}
	}
}

// stepEvent logs that the steward has failed in one step.
func (h *Host) stepEvent(e steward.StepFailed) {
	eventlog.Write(h.log, nodelog.Level(e), "placement", e)
}

// courierEvent logs and publishes an event of the courier, which transfers snapshots between nodes.
// A failed transfer is a warning, except while the node closes.
func (h *Host) courierEvent(e courier.Event) {
	level := nodelog.Level(e)
	if ended, ok := e.(courier.TransferEnded); ok && ended.Trouble() && !h.closing.Load() {
		level = slog.LevelWarn
	}
	eventlog.Write(h.log, level, "snapshots", e)
	h.events.Publish(e)
}

// Event is something that happened on this node and ends up in its log: one of the types of the
// packages raft/multiraft and snapshotstream/courier.
type Event = any

// Events yields this node's events from this call on, until ctx ends or the node closes.
func (h *Host) Events(ctx context.Context) iter.Seq2[Event, int] {
	return h.events.Listen(ctx, eventQueue)
}

// Topology yields the current view of the catalog, and a newer one after each change of nodes,
// groups or routing, until ctx ends or the node closes.
func (h *Host) Topology(ctx context.Context) iter.Seq[*catalog.View] {
	changes := h.views.Listen(ctx, 1)
	return func(yield func(*catalog.View) bool) {
		last := h.View()
		if !yield(last) {
			return
		}
		for v := range changes {
			if v.Applied <= last.Applied { // published before the first view was taken
				continue
			}
			last = v
			if !yield(v) {
				return
			}
		}
	}
}

// eventQueue bounds the events that wait for one listener.
const eventQueue = 1024

// transportEvent logs an event of the connections to other nodes, and reacts to it.
func (h *Host) transportEvent(e quictransport.Event) {
	level := slog.LevelInfo
	if e.Trouble() && !h.closing.Load() {
		level = slog.LevelWarn
	}

	args := []any{"peer", e.Peer, "addr", e.Addr}
	if e.Err != nil {
		args = append(args, "error", e.Err)
	}
	switch e.Kind {
	case quictransport.EventSmallBuffer: // it is about this node, not a peer
		message := nodelog.SmallReceiveBufferMessage
		if errors.Is(e.Err, udpsock.ErrSmallSendBuffer) {
			message = nodelog.SmallSendBufferMessage
		}
		h.log.Log(context.Background(), level, message, "addr", e.Addr, "error", e.Err)
	case quictransport.EventSocketError:
		h.log.Log(context.Background(), level, "the UDP socket reports an error", "to", e.Addr, "error", e.Err)
	default:
		h.log.Log(context.Background(), level, "peer "+e.Kind.String(), args...)
	}

	// A node that restarts asks its peers whether it is still a member, and e may be an answer.
	// handleRefusal stops the node if the answer is no. noteAnswer counts the answers, and lets the
	// replicas start after the last one. So handleRefusal must come first.
	h.handleRefusal(e)
	h.noteLaterCluster(e)
	h.noteAnswer(e)
	if e.Kind == quictransport.EventConnected {
		syncutil.Notify(h.peerConnected)
		h.dir.Names.PeerConnected()
	}
}

// keyspaceName returns the name of a group for a line of the log. It is "" if the group is no
// keyspace, or the catalog is not open yet.
func (h *Host) keyspaceName(id GroupID) string {
	if c := h.catalogForLog.Load(); c != nil {
		return c.View().NameOf(id)
	}
	return ""
}

// logOverdue is the callback steward.Config.Overdue. It reports a node that has been down for so
// long that its replicas are replaced.
func (h *Host) logOverdue(id NodeID) {
	h.log.Warn("a node has been down for replace-after, or another has joined in its place: "+
		"its replicas are rebuilt on other nodes, unless status says why not",
		"node", id,
		"replace_after", h.View().ReplaceAfter())
}

// logRemovalOfDead is the callback steward.Config.RemovesDead.
func (h *Host) logRemovalOfDead(id NodeID) {
	h.log.Warn("a dead member has held no replicas for the time of remove-after, and is being removed",
		"node", id,
		"next", "its certificate stays valid: revoke it if somebody else may get its disk")
}
