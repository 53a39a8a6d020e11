package protocol

import (
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// AdminOp identifies an administrative operation in a request of the kind KindAdmin. The numbers
// never change. Operations that were added later have no number, and are sent by name in a request
// of the kind KindCommand.
type AdminOp uint8

// The operations. In their comments, Node, Group, Text and Voters are the fields of the request's
// Admin, unless the comment says that they are the reply's.
const (
	// OpAddNode announces a node before it joins. Node is its id, and Text its address.
	OpAddNode AdminOp = 1
	// OpRemoveNode moves the replicas off Node, and then takes it out of the cluster.
	// OpForceRemoveNode takes it out immediately.
	OpRemoveNode      AdminOp = 2
	OpForceRemoveNode AdminOp = 3
	// OpDrainNode moves the leaderships and replicas off Node. If Text is DrainIfSafe, it is
	// refused unless enough other nodes are up. OpUndrainNode lets Node have them again.
	OpDrainNode   AdminOp = 4
	OpUndrainNode AdminOp = 5
	// OpMoveNode changes the address of Node to Text.
	OpMoveNode AdminOp = 6
	// OpJoinToken creates a token with which a node can join the cluster, and returns it in the
	// reply's Text.
	OpJoinToken AdminOp = 7
	// OpCreateGroup creates a group whose state machine is of the kind Text. Voters are its voters.
	// If Voters is empty, the cluster chooses them. The reply's Group is the id of the new group.
	OpCreateGroup AdminOp = 8
	// OpDeleteGroup deletes Group permanently.
	OpDeleteGroup AdminOp = 9
	// OpTransfer hands the leadership of Group to Node.
	OpTransfer AdminOp = 10
	// OpSnapshot makes Node write a snapshot of its replica of Group. The reply's Text is the
	// snapshot's index, in decimal.
	OpSnapshot AdminOp = 11
	// OpForceDeleteGroup is like OpDeleteGroup, but does not first close Group by a last entry in
	// its log. It is for a group that has lost its majority, and so cannot commit that entry.
	OpForceDeleteGroup AdminOp = 12
	// OpSettings reads the settings of the cluster. The reply's Text has a line NAME=VALUE
	// for each.
	OpSettings AdminOp = 13
	// OpSet changes one setting. Text is NAME=VALUE.
	OpSet AdminOp = 14
	// OpRevoke adds a revocation of certificates, and OpUnrevoke removes one. Text is an encoded
	// list of revocations with that one element, in base64.
	OpRevoke   AdminOp = 15
	OpUnrevoke AdminOp = 16
	// OpRevocations lists the revocations, in the Value of a reply of the kind ReplyAccess. Text
	// may be "only", followed by names of keyspaces that are separated by spaces. The node may then
	// leave out the revocations of deleted keyspaces that are not named.
	OpRevocations AdminOp = 17
)

// DrainIfSafe is the Text of an OpDrainNode that is not forced. The forced one has no Text.
const DrainIfSafe = "if safe"

// row returns the operation's row in the table of package ops, which has its properties.
func (o AdminOp) row() *ops.Op { return ops.Admin(uint8(o)) }

// Action returns the words that name the operation in error messages.
func (o AdminOp) Action() string { return o.row().Action }

// Local reports whether the operation must be sent to the node that Admin.Node names. The other
// operations may be sent to any node.
func (o AdminOp) Local() bool { return o.row().Has(ops.AtNode) }

// Admin holds the operation and arguments of a KindAdmin request.
type Admin struct {
	Op     AdminOp
	Node   wire.NodeID
	Group  wire.GroupID
	Text   string        `cut:"text"`
	Voters []wire.NodeID `max:"replicas"`
}
