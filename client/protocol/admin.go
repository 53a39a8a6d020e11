package protocol

import (
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// AdminOp is an administrative operation. The numbers never change. Newer operations have none, and
// are sent as KindCommand.
type AdminOp uint8

// The operations. Which fields of Admin each uses is documented with it.
const (
	// OpAddNode announces Node at the address Text before it joins.
	OpAddNode AdminOp = 1
	// OpRemoveNode moves the replicas off Node, and then takes it out of the cluster.
	// OpForceRemoveNode takes it out immediately.
	OpRemoveNode      AdminOp = 2
	OpForceRemoveNode AdminOp = 3
	// OpDrainNode takes leaderships and replicas from Node, OpUndrainNode ends that.
	OpDrainNode   AdminOp = 4
	OpUndrainNode AdminOp = 5
	// OpMoveNode changes the address of Node to Text.
	OpMoveNode AdminOp = 6
	// OpJoinToken makes a token, the reply's Text.
	OpJoinToken AdminOp = 7
	// OpCreateGroup makes a group of machine kind Text with Voters, none for the cluster's choice.
	// The reply has its id in Group.
	OpCreateGroup AdminOp = 8
	// OpDeleteGroup deletes Group permanently.
	OpDeleteGroup AdminOp = 9
	// OpTransfer hands the leadership of Group to Node.
	OpTransfer AdminOp = 10
	// OpSnapshot makes Node write a snapshot of its replica of Group. The reply's Text is the
	// snapshot's index, in decimal.
	OpSnapshot AdminOp = 11
	// OpForceDeleteGroup is OpDeleteGroup without closing Group first, for a group without a
	// majority.
	OpForceDeleteGroup AdminOp = 12
	// OpSettings reads the settings of the cluster. The reply's Text has a line NAME=VALUE
	// for each.
	OpSettings AdminOp = 13
	// OpSet changes one setting. Text is NAME=VALUE.
	OpSet AdminOp = 14
	// OpRevoke adds a revocation and OpUnrevoke removes one. Text is a list of that one revocation,
	// in base64.
	OpRevoke   AdminOp = 15
	OpUnrevoke AdminOp = 16
	// OpRevocations lists the revocations, in the Value of a ReplyAccess. Text may be "only",
	// followed by names that are separated by spaces. The node may then leave out the revocations
	// of deleted keyspaces that are not named.
	OpRevocations AdminOp = 17
)

func (o AdminOp) row() *ops.Op { return ops.Admin(uint8(o)) }

// Action names the operation in error messages.
func (o AdminOp) Action() string { return o.row().Action }

// Repeatable reports whether doing the operation twice is harmless, so that a try of unknown
// outcome may be repeated.
func (o AdminOp) Repeatable() bool { return o.row().Repeatable() }

// Local reports whether the operation must be sent to Admin.Node. Any node accepts the other
// operations.
func (o AdminOp) Local() bool { return o.row().Has(ops.AtNode) }

// AllowedIn reports whether the operation may be sent on a connection of version v.
func (o AdminOp) AllowedIn(v Version) bool { return o.row().AllowedIn(uint16(v)) }

// Admin holds the operation and arguments of a KindAdmin request.
type Admin struct {
	Op     AdminOp
	Node   wire.NodeID
	Group  wire.GroupID
	Text   string        `cut:"text"`
	Voters []wire.NodeID `max:"replicas"`
}
