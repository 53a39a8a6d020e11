package ops

import (
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// This file lists the administrative operations. Each has an Op, from which clients and nodes learn
// how to treat it. A numbered operation gives these fields, in this order:
//   - Name: the command line that asks for the operation.
//   - Action: what error messages call it.
//   - Rights: who may ask for it.
//   - Retry: whether a client sends it again after an unknown outcome. It does for Read and
//     Idempotent, does not for Once, and for UntilUpload does until a node has asked for the file.
//   - Audit: what the audit log records. Quiet means nothing.
//   - Traits: flags for special cases, or 0.
//
// The older operations are identified by a number, in one of two messages of the client protocol.
// The newer ones are Commands, which are identified by their Name and have typed requests and
// replies.

// NewestReachableCatalog takes the place of group 0's id in a request for an export. It says that
// if group 0 has no leader, the newest catalog among the reachable nodes will do. No group ever
// gets this id.
const NewestReachableCatalog wire.GroupID = wire.MaxNumber

// The operations that are sent in the message protocol.Admin. The first argument is the
// operation's number.
var (
	AddNode         = admin(1, "member add", "add node", Admins, Idempotent, LogChange, 0)
	RemoveNode      = admin(2, "member remove", "remove node", Admins, Idempotent, LogChange, 0)
	ForceRemoveNode = admin(3, "member remove --unsafe-force", "remove node", Admins, Idempotent, LogChange, 0)
	DrainNode       = admin(4, "member drain", "drain node", Admins, Idempotent, LogChange, 0)
	UndrainNode     = admin(5, "member drain --undo", "undrain node", Admins, Idempotent, LogChange, 0)
	MoveNode        = admin(6, "member replace-address", "move node", Admins, Idempotent, LogChange, 0)
	JoinToken       = admin(7, "member token", "make join token", Admins, Once, LogChange, 0)
	CreateGroup     = admin(8, "group create", "create group", Admins, Once, LogChange, 0)
	DeleteGroup     = admin(9, "group delete", "delete group", Admins, Idempotent, LogChange, 0)
	Transfer        = admin(10, "group transfer", "transfer leadership", Admins, Idempotent, LogChange, 0)
	Snapshot        = admin(11, "group snapshot", "write snapshot",
		Admins, Idempotent, LogChange, AtNode|LongTimeout)
	ForceDeleteGroup = admin(12, "group delete --unsafe-force", "delete group",
		Admins, Idempotent, LogChange, 0)
	Settings    = admin(13, "cluster get", "read settings", StatusReaders, Read, Quiet, 0)
	Set         = admin(14, "cluster set", "change setting", Admins, Idempotent, LogChange, 0)
	Revoke      = admin(15, "cert revoke", "revoke certificate", Admins, Idempotent, LogChange, 0)
	Unrevoke    = admin(16, "cert unrevoke", "take revocation back", Admins, Idempotent, LogChange, 0)
	Revocations = admin(17, "cert revoked", "list revocations", StatusReaders, Read, Quiet, 0)
)

// The operations that are sent in the message protocol.Keyspace. They are numbered separately.
var (
	CreateKeyspace      = keyspace(1, "keyspace create", "create keyspace", Admins, Once, LogChange, LongTimeout)
	ListKeyspaces       = keyspace(2, "keyspace list", "list keyspaces", DataReaders, Read, Quiet, 0)
	DeleteKeyspace      = keyspace(3, "keyspace delete", "delete keyspace", Admins, Once, LogChange, LongTimeout)
	SetQuota            = keyspace(4, "keyspace quota", "set quota of keyspace", Admins, Idempotent, LogChange, 0)
	Import              = keyspace(5, "keyspace import", "import keyspace", Admins, UntilUpload, LogChange, 0)
	Export              = keyspace(6, "keyspace export", "export keyspace", DataReaders, Read, LogExport, 0)
	ForceDeleteKeyspace = keyspace(7, "keyspace delete --unsafe-force", "delete keyspace",
		Admins, Once, LogChange, LongTimeout)
	Trust = keyspace(8, "keyspace trust", "trust authorities in keyspace",
		Admins, Idempotent, LogChange, WithValue)
	Distrust = keyspace(9, "keyspace distrust", "distrust authorities in keyspace",
		Admins, Idempotent, LogChange, WithValue)
	OpenKeyspace     = keyspace(10, "keyspace open", "open keyspace", Admins, Idempotent, LogChange, 0)
	CloseKeyspace    = keyspace(11, "keyspace close", "close keyspace", Admins, Idempotent, LogChange, 0)
	ReadAccess       = keyspace(12, "keyspace access", "read access of keyspace", DataReaders, Read, Quiet, 0)
	KeyspaceSettings = keyspace(13, "keyspace get", "read settings of keyspace", DataReaders, Read, Quiet, 0)
	SetKeyspace      = keyspace(14, "keyspace set", "change setting of keyspace",
		Admins, Idempotent, LogChange, WithValue)
	Suspend         = keyspace(15, "keyspace suspend", "suspend keyspace", Admins, Idempotent, LogChange, 0)
	Resume          = keyspace(16, "keyspace resume", "resume keyspace", Admins, Idempotent, LogChange, 0)
	DeleteAndRevoke = keyspace(17, "keyspace delete --revoke", "delete keyspace",
		Admins, Once, LogChange, LongTimeout)
	ForceDeleteAndRevoke = keyspace(18, "keyspace delete --revoke --unsafe-force", "delete keyspace",
		Admins, Once, LogChange, LongTimeout)
	ShowKeyspace   = keyspace(19, "keyspace show", "show keyspace", DataReaders, Read, Quiet, 0)
	Restore        = keyspace(20, "keyspace restore", "restore keyspace", Admins, UntilUpload, LogChange, WithValue)
	Copy           = keyspace(21, "keyspace copy", "copy keyspace", Admins, Once, LogChange, WithValue)
	ExportStale    = keyspace(22, "keyspace export --stale", "export keyspace", DataReaders, Read, LogExport, 0)
	Hash           = keyspace(23, "backup verify", "hash keyspace", DataReaders, Read, Quiet, 0)
	BackupSettings = keyspace(24, "backup show", "read the settings of the backup",
		DataReaders, Read, Quiet, 0)
	ConfigureBackup = keyspace(25, "backup configure", "configure the backup",
		Admins, Once, LogChange, WithValue)
)

// No further numbers are given out. Every other operation is a Command: declare it with NewCommand,
// beside the types of its request and reply.

// The commands that show and raise the upgrade level.
var (
	ShowUpgrade = NewCommand[None, Upgrade](Op{
		Name:   "cluster upgrade",
		Action: "show the upgrade",
		Rights: StatusReaders,
		Retry:  Read,
		Audit:  Quiet,
	})
	FinalizeUpgrade = NewCommand[None, Upgrade](Op{
		Name:   "cluster upgrade --finalize",
		Action: "finalize the upgrade",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
	})
)

// Upgrade is the form in which a flotilla.UpgradeStatus is sent to a client. The node formats its
// texts, because the client may be of a version that knows fewer levels. Level is the cluster's
// upgrade level, and Top is the highest level that any node knows.
//
// The tags max and cut name limits of the encoding. A value beyond max is refused, and a text
// beyond cut is shortened.
type Upgrade struct {
	Level level.Level `json:"level"`
	Top   level.Level `json:"top_level"`
	// OldestVersion is the oldest release that a node can run at Level.
	OldestVersion string        `json:"oldest_version" cut:"text"`
	Nodes         []UpgradeNode `json:"nodes" max:"nodes"`
	// PendingFeatures says what each level above Level adds.
	PendingFeatures []string `json:"waiting,omitzero"`
	// Blocker says why the level cannot be raised now.
	Blocker string `json:"obstacle,omitzero" cut:"text"`
}

// UpgradeNode is the form in which a steward.NodeVersion is sent to a client. Level is the highest
// upgrade level that the node supports.
type UpgradeNode struct {
	ID      wire.NodeID `json:"id"`
	Version string      `json:"version" cut:"text"`
	Level   level.Level `json:"top_level"`
	Up      bool        `json:"up"`
}

// Confirm asks every node whether it has applied all acknowledged changes of the catalog. The
// command line calls it after it has revoked access, to warn of nodes that may still grant
// that access.
var Confirm = NewCommand[None, Confirmation](Op{
	Name:   "cluster confirm",
	Action: "ask the nodes to confirm",
	Rights: StatusReaders,
	Retry:  Read,
	Audit:  Quiet,
})

// Confirmation is the result of Confirm. It lists the nodes that have not confirmed.
type Confirmation struct {
	Unconfirmed []wire.NodeID `json:"unconfirmed" max:"nodes"`
}

// ShowAccess reports who can access a keyspace now, so that the command line can warn of what a
// change would do.
var ShowAccess = NewCommand[KeyspaceRequest, AccessSummary](Op{
	Name:   "keyspace entry",
	Action: "ask who gets into a keyspace",
	Rights: Admins,
	Retry:  Read,
	Audit:  Quiet,
})

// KeyspaceRequest names a keyspace, which need not exist.
type KeyspaceRequest struct {
	Keyspace string `max:"text"`
}

// AccessSummary is the result of ShowAccess.
type AccessSummary struct {
	Exists, Open bool
	// AuthOn and AuthOff say whether the keyspace requires logins. Both are false if the keyspace
	// has not answered.
	AuthOn, AuthOff bool
	// Unused is always empty. It keeps its place in the record, which is an array.
	Unused string `cut:"text"`
}

// A client that names no keyspace is sent to the keyspace to which its certificate's CA is bound
// (server/etcd/DESIGN.md#routing-of-clients). PlanTrust reports what trusting a CA would do to such
// clients, and MoveClients binds the CA to another keyspace, or to none.
var (
	PlanTrust = NewCommand[TrustRequest, TrustPlan](Op{
		Name:   "keyspace trust --dry-run",
		Action: "plan the trust",
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
	})
	MoveClients = NewCommand[TrustRequest, None](Op{
		Name:   "keyspace trust --move-clients",
		Action: "move clients to keyspace",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
	})
)

// TrustRequest names a keyspace, and has the certificate of a CA in DER. If Move is set, PlanTrust
// reports the effects of MoveClients, rather than those of Trust.
type TrustRequest struct {
	Keyspace  string `max:"text"`
	Authority []byte
	Move      bool
	// Free says that the keyspace is about to be restored under a name that is free. PlanTrust then
	// also refuses a CA that cannot be trusted.
	Free bool `record:",optional"`
	// NoHome binds the CA to no keyspace, in MoveClients and in its plan.
	NoHome bool `record:",optional"`
}

// TrustPlan says what trusting the CA would do to the clients of other keyspaces.
type TrustPlan struct {
	Warnings []string
	// Bound says that the CA is bound to a keyspace of this cluster already. Trust does not
	// change that.
	Bound bool
}

// ForgetName makes the cluster forget that a deleted keyspace had the given name. A client can
// select a keyspace with the first label of the host name that it dials. Once the name is
// forgotten, a host name with that label selects no keyspace, and just addresses the cluster.
var ForgetName = NewCommand[KeyspaceRequest, None](Op{
	Name:   "keyspace forget",
	Action: "forget the name of keyspace",
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})
