package multiraft

import (
	"time"

	"flotilla/raft/wire"
)

// Event is something that happened in the engine. It is one of the types in this file, and is
// passed to Config.Events.
//
// Some events report the beginning of a condition, and another event reports its end, such as
// DiskFull and DiskFreed. In the events about the disk, a commit is one synced write to this node's
// log, and not Raft's commit. A machine is a group's state machine.
type Event any

// GroupQuarantined says that this node's replica of Group was taken out of service.
type GroupQuarantined struct {
	Group wire.GroupID
	Err   error
}

// LeaderChanged reports a new leader of Group, as far as this node knows. Leader is wire.NoNode if
// the group has none.
type LeaderChanged struct {
	Group  wire.GroupID
	Term   wire.Term
	Leader wire.NodeID
}

// MembershipChanged says that a change of Group's membership has taken effect on this node.
type MembershipChanged struct {
	Group      wire.GroupID
	Membership wire.Membership
}

// ChangeRefused says that the change of membership at Index was not legal when it was applied. It
// has had no effect on any replica.
type ChangeRefused struct {
	Group wire.GroupID
	Index wire.Index
	Err   error
}

// GroupRefused says that Peer has refused this node's messages for Group, because it does not serve
// that group. It is emitted again when the reason changes, or when Peer has served the group in
// between.
type GroupRefused struct {
	Group  wire.GroupID
	Peer   wire.NodeID
	Reason wire.RefuseCode
}

// NodeReady says that group 0 has applied an entry of its current leader's term on this node. The
// channel of Engine.Ready is closed at that moment.
type NodeReady struct{ Term wire.Term }

// DiskStalled says that a commit to the log has been in progress for an election timeout. Each
// worker then hands its leaderships to other nodes and emits this event. Led is the number of
// groups that it led. DiskRecovered reports the end of the stall.
type DiskStalled struct{ Led int }

// DiskSlow says that one commit to the log after another is slow. Leaderships are then handed to
// nodes with quicker disks. DiskRecovered reports the end.
type DiskSlow struct{}

// DiskRecovered says that commits continue after DiskStalled, or are quick again after DiskSlow.
type DiskRecovered struct{}

// DiskFull says that the disk had no space for a commit to the log. The commit is tried again, and
// DiskFreed reports its success.
type DiskFull struct{ Err error }

// DiskFreed says that the commit which caused DiskFull has succeeded.
type DiskFreed struct{}

// ApplyWaits says that Group's machine could not apply committed entries for lack of disk space.
// The entries are offered again at each tick, and ApplyGoesOn reports success.
type ApplyWaits struct {
	Group wire.GroupID
	Err   error
}

// ApplyGoesOn says that Group's machine has applied the entries that caused ApplyWaits.
type ApplyGoesOn struct{ Group wire.GroupID }

// MachineStuck says that a call of Method on Group's machine has made no progress for two election
// timeouts. MachineGoesOn reports the end.
type MachineStuck struct {
	Group  wire.GroupID
	Method string
	For    time.Duration
}

// MachineGoesOn says that no call of Group's machine is stuck any more.
type MachineGoesOn struct{ Group wire.GroupID }

// RequestPanicked says that a query, or the function Vet that validates commands, has panicked or
// called runtime.Goexit. Method names which. Only that request has failed. Err holds the stack. The
// event is emitted at most once per election timeout for each group.
type RequestPanicked struct {
	Group  wire.GroupID
	Method string
	Err    error
}

// SnapshotMade says that this node has made a snapshot of Group's state. Bytes is its size.
type SnapshotMade struct {
	Group    wire.GroupID
	Snapshot wire.Snapshot
	Bytes    int64
}

// SnapshotInstalled says that a snapshot has replaced this node's state of Group.
type SnapshotInstalled struct {
	Group    wire.GroupID
	Snapshot wire.Snapshot
}

// SnapshotFailed says that this node could not make or install a snapshot of Group. It will
// try again.
type SnapshotFailed struct {
	Group wire.GroupID
	Err   error
}

// SnapshotDamaged says that Group's snapshot at Index was found damaged while the replica started.
// The replica then looked for another one.
type SnapshotDamaged struct {
	Group wire.GroupID
	Index wire.Index
	Err   error
}

// SnapshotSending says that the Courier, which transfers snapshots, was asked to send Peer a
// snapshot of Group. It is emitted even if Peer then refuses the snapshot.
type SnapshotSending struct {
	Group wire.GroupID
	Peer  wire.NodeID
	Index wire.Index
}

// SnapshotSent reports the end of the transfer that SnapshotSending has announced. Err is nil if
// Peer has the snapshot.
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
