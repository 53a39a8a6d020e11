package multiraft

import (
	"time"

	"flotilla/raft/wire"
)

// Event is something that happened in the engine, one of the types below.
type Event any

// GroupQuarantined says that this node's replica of Group was taken out of service.
type GroupQuarantined struct {
	Group wire.GroupID
	Err   error
}

// LeaderChanged reports Group's leader as this node knows it, NoNode for none.
type LeaderChanged struct {
	Group  wire.GroupID
	Term   wire.Term
	Leader wire.NodeID
}

// MembershipChanged says that a change of Group's membership took effect here.
type MembershipChanged struct {
	Group      wire.GroupID
	Membership wire.Membership
}

// ChangeRefused says that the change at Index was not legal when it was applied; it had no effect
// anywhere.
type ChangeRefused struct {
	Group wire.GroupID
	Index wire.Index
	Err   error
}

// GroupRefused says that Peer does not serve Group. It is emitted again when the reason changes, or
// when Peer has served the group in between.
type GroupRefused struct {
	Group  wire.GroupID
	Peer   wire.NodeID
	Reason wire.RefuseCode
}

// NodeReady says that the channel of Engine.Ready was closed.
type NodeReady struct{ Term wire.Term }

// DiskStalled says that a log commit has been in progress for an election timeout: the groups that
// one worker leads are handed away. DiskRecovered ends it.
type DiskStalled struct{ Led int }

// DiskSlow says that one log commit after another is slow: groups are handed to nodes that are not.
// DiskRecovered ends it.
type DiskSlow struct{}

// DiskRecovered says that commits continue after DiskStalled, or are quick again after DiskSlow.
type DiskRecovered struct{}

// DiskFull says that the log had no space for a commit, which is tried again. DiskFreed ends it.
type DiskFull struct{ Err error }

// DiskFreed says that the commit which had no space went through.
type DiskFreed struct{}

// ApplyWaits says that Group's machine had no space for committed entries, which it is given again
// with each tick. ApplyGoesOn ends it.
type ApplyWaits struct {
	Group wire.GroupID
	Err   error
}

// ApplyGoesOn says that Group's machine has taken the entries it had no space for.
type ApplyGoesOn struct{ Group wire.GroupID }

// MachineStuck says that Method of Group's machine has made no progress for two election timeouts.
// MachineGoesOn ends it.
type MachineStuck struct {
	Group  wire.GroupID
	Method string
	For    time.Duration
}

// MachineGoesOn says that no call of Group's machine is stuck any more.
type MachineGoesOn struct{ Group wire.GroupID }

// RequestPanicked says that Method, a query or Vet, panicked or called runtime.Goexit. Only that
// request failed. Err holds the stack. It is emitted at most once per election timeout and group.
type RequestPanicked struct {
	Group  wire.GroupID
	Method string
	Err    error
}

// SnapshotMade says that this node has a new snapshot of Group's state, of Bytes bytes.
type SnapshotMade struct {
	Group    wire.GroupID
	Snapshot wire.Snapshot
	Bytes    int64
}

// SnapshotInstalled says that a snapshot took the place of this node's state of Group.
type SnapshotInstalled struct {
	Group    wire.GroupID
	Snapshot wire.Snapshot
}

// SnapshotFailed says that a snapshot of Group could not be made or installed here; it is
// tried again.
type SnapshotFailed struct {
	Group wire.GroupID
	Err   error
}

// SnapshotDamaged says that a start could not trust the snapshot of Group at Index and looked for
// another one.
type SnapshotDamaged struct {
	Group wire.GroupID
	Index wire.Index
	Err   error
}

// SnapshotSending says that the Courier was asked to send Peer a snapshot of Group. It is emitted
// for each offer, even a refused one.
type SnapshotSending struct {
	Group wire.GroupID
	Peer  wire.NodeID
	Index wire.Index
}

// SnapshotSent ends a SnapshotSending. Err is nil if Peer has the snapshot.
type SnapshotSent struct {
	Group wire.GroupID
	Peer  wire.NodeID
	Index wire.Index
	Err   error
}

// LogFenced says that a commit failed with an unknown outcome. The log has halted: no group acts
// here any more until the next start. Despite its name, the event has nothing to do with the
// epoch fence.
type LogFenced struct{ Err error }

// emit passes ev to Config.Events.
func (e *Engine) emit(ev Event) {
	if e.cfg.Events != nil {
		e.cfg.Events(ev)
	}
}
