package protocol

import "flotilla/internal/admin/ops"

// KeyspaceOp is an operation on a keyspace. The numbers never change. A node refuses an unknown one
// as a bad request.
type KeyspaceOp uint8

// The operations. Each but KeyspaceList, KeyspaceAccess and KeyspaceShow ends with a ReplyKeyspace.
const (
	KeyspaceCreate KeyspaceOp = 1
	// KeyspaceList is answered by a ReplyStatus that has the keyspaces.
	KeyspaceList   KeyspaceOp = 2
	KeyspaceDelete KeyspaceOp = 3
	KeyspaceQuota  KeyspaceOp = 4
	// KeyspaceImport makes a keyspace from a snapshot of etcd. The node asks for the file by a
	// ReplyKeyspace with More, and the client sends it in requests of KindPiece. An empty
	// ReplyExport says that the node is still working. Timeout is ignored.
	KeyspaceImport KeyspaceOp = 5
	// KeyspaceExport asks for a snapshot of etcd, which arrives as a series of ReplyExport. Timeout
	// is ignored.
	KeyspaceExport KeyspaceOp = 6
	// KeyspaceForceDelete is KeyspaceDelete without closing the keyspace first, for one without a
	// majority.
	KeyspaceForceDelete KeyspaceOp = 7
	// KeyspaceTrust adds the CAs in Request.Value, certificates in DER one after another.
	KeyspaceTrust KeyspaceOp = 8
	// KeyspaceDistrust removes the CAs whose SHA-256 is in Request.Value, or all if that is empty.
	KeyspaceDistrust KeyspaceOp = 9
	KeyspaceOpen     KeyspaceOp = 10
	KeyspaceClose    KeyspaceOp = 11
	// KeyspaceAccess is answered by a ReplyAccess if the keyspace exists.
	KeyspaceAccess KeyspaceOp = 12
	// KeyspaceSettings is OpSettings for a keyspace, and KeyspaceSet is OpSet with NAME=VALUE in
	// Request.Value.
	KeyspaceSettings KeyspaceOp = 13
	KeyspaceSet      KeyspaceOp = 14
	// KeyspaceSuspend shuts all clients of a keyspace out, until KeyspaceResume.
	KeyspaceSuspend KeyspaceOp = 15
	KeyspaceResume  KeyspaceOp = 16
	// KeyspaceDeleteRevoke and KeyspaceForceDeleteRevoke delete a keyspace, and revoke the
	// certificates for its name.
	KeyspaceDeleteRevoke      KeyspaceOp = 17
	KeyspaceForceDeleteRevoke KeyspaceOp = 18
	// KeyspaceShow is answered by a ReplyStatus with only that keyspace, its history and its group,
	// if the keyspace exists.
	KeyspaceShow KeyspaceOp = 19

	// The next operations use the same exchange as an import or an export. KeyspaceRestore is
	// KeyspaceImport with a Restoring in Request.Value, and KeyspaceCopy has one too.
	KeyspaceRestore KeyspaceOp = 20
	KeyspaceCopy    KeyspaceOp = 21
	// KeyspaceRemains is KeyspaceExport from the most advanced replica that is reachable.
	KeyspaceRemains KeyspaceOp = 22
	// KeyspaceHash is answered by a StateHash as JSON, in a ReplyExport.
	KeyspaceHash KeyspaceOp = 23
	// KeyspaceBackupSettings is answered likewise by the cluster's catalog.Backup, and
	// KeyspaceSetBackup has that in Request.Value. They name no keyspace.
	KeyspaceBackupSettings KeyspaceOp = 24
	KeyspaceSetBackup      KeyspaceOp = 25
)

// AllowedIn reports whether op may be sent to a server of version v.
func (op KeyspaceOp) AllowedIn(v Version) bool {
	return ops.Keyspace(uint8(op)).AllowedIn(uint16(v))
}

// hasValue reports whether a request with op ends with Request.Value.
func (op KeyspaceOp) hasValue() bool { return ops.Keyspace(uint8(op)).Has(ops.WithValue) }

// Keyspace holds the operation and arguments of a KindKeyspace request.
type Keyspace struct {
	Op   KeyspaceOp
	Name string `cut:"text"`
	// Quota is in bytes, for KeyspaceQuota and KeyspaceImport. An import takes 0 for the default.
	Quota int64 `max:"any"`
}
