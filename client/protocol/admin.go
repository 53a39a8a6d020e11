package protocol

import (
	"cmp"

	"flotilla/raft/wire"
)

// AdminOp is an administrative operation. The numbers never change. Package server describes how to add one.
type AdminOp uint8

// The operations. Which fields of Admin each uses is said beside it.
const (
	// OpAddNode announces Node at the address Text before it joins.
	OpAddNode AdminOp = 1
	// OpRemoveNode takes Node out of the cluster, its replicas first; OpForceRemoveNode at once.
	OpRemoveNode      AdminOp = 2
	OpForceRemoveNode AdminOp = 3
	// OpDrainNode takes leaderships and replicas from Node, OpUndrainNode ends that.
	OpDrainNode   AdminOp = 4
	OpUndrainNode AdminOp = 5
	// OpMoveNode changes the address of Node to Text.
	OpMoveNode AdminOp = 6
	// OpJoinToken makes a token, the reply's Text.
	OpJoinToken AdminOp = 7
	// OpCreateGroup makes a group of machine kind Text with Voters, none for the cluster's choice. The reply has its id in Group.
	OpCreateGroup AdminOp = 8
	// OpDeleteGroup ends Group for good.
	OpDeleteGroup AdminOp = 9
	// OpTransfer hands the leadership of Group to Node.
	OpTransfer AdminOp = 10
	// OpSnapshot makes Node write a snapshot of its replica of Group. The reply's Text is the snapshot's index, in decimal.
	OpSnapshot AdminOp = 11
	// OpForceDeleteGroup is OpDeleteGroup without closing Group first, for a group without a majority.
	OpForceDeleteGroup AdminOp = 12
	// OpSettings reads the settings of the cluster. The reply's Text has a line NAME=VALUE for each.
	OpSettings AdminOp = 13
	// OpSet changes one. Text is NAME=VALUE.
	OpSet AdminOp = 14
	// OpRevoke adds a revocation and OpUnrevoke takes one back. Text is a list of that one revocation, in base64.
	OpRevoke   AdminOp = 15
	OpUnrevoke AdminOp = 16
	// OpRevocations is answered by a ReplyAccess whose Value is the list of all.
	OpRevocations AdminOp = 17
)

// adminOps tells a client how to treat each operation.
var adminOps = map[AdminOp]struct {
	action            string
	repeatable, local bool
}{
	OpAddNode:          {action: "add node", repeatable: true},
	OpRemoveNode:       {action: "remove node", repeatable: true},
	OpForceRemoveNode:  {action: "remove node", repeatable: true},
	OpDrainNode:        {action: "drain node", repeatable: true},
	OpUndrainNode:      {action: "undrain node", repeatable: true},
	OpMoveNode:         {action: "move node", repeatable: true},
	OpJoinToken:        {action: "make join token"},
	OpCreateGroup:      {action: "create group"},
	OpDeleteGroup:      {action: "delete group", repeatable: true},
	OpForceDeleteGroup: {action: "delete group", repeatable: true},
	OpTransfer:         {action: "transfer leadership", repeatable: true},
	OpSettings:         {action: "read settings", repeatable: true},
	OpSet:              {action: "change setting", repeatable: true},
	OpRevoke:           {action: "revoke certificate", repeatable: true},
	OpUnrevoke:         {action: "take revocation back", repeatable: true},
	OpRevocations:      {action: "list revocations", repeatable: true},
	OpSnapshot:         {action: "write snapshot", repeatable: true, local: true},
}

// Action names the operation in error messages.
func (o AdminOp) Action() string { return cmp.Or(adminOps[o].action, "administer") }

// Repeatable reports whether doing the operation twice is harmless, so that a try of unknown outcome may be repeated.
func (o AdminOp) Repeatable() bool { return adminOps[o].repeatable }

// Local reports whether the operation must be sent to Admin.Node. Any node accepts the other operations.
func (o AdminOp) Local() bool { return adminOps[o].local }

// AllowedIn reports whether the operation may be sent on a connection of version v.
func (o AdminOp) AllowedIn(v Version) bool {
	if OpSettings <= o && o <= OpRevocations {
		return v >= VersionAccess
	}
	return v >= VersionOpenAdmin || OpAddNode <= o && o <= OpTransfer
}

// Admin holds the operation and arguments of a KindAdmin request.
type Admin struct {
	Op     AdminOp
	Node   wire.NodeID
	Group  wire.GroupID
	Text   string        `cut:"text"`
	Voters []wire.NodeID `max:"replicas"`
}
