package protocol

import "flotilla/internal/admin/ops"

// KeyspaceOp is an operation on a keyspace, in flotilla's native protocol.
//
// The client sends a Request of KindKeyspace. Its Keyspace has the operation and the keyspace's
// name, and some operations have a further argument in Request.Value. The node answers with one or
// more replies, whose kinds have names that begin with Reply. Operations that move a whole keyspace
// or take long use a series of messages, as described at KeyspaceImport and KeyspaceExport. A
// "snapshot of etcd" is a file in the format of `etcdctl snapshot save`.
//
// The numbers never change. A node refuses an unknown one as a bad request.
type KeyspaceOp uint8

// The operations. Each ends with a ReplyKeyspace, except KeyspaceList, KeyspaceAccess and
// KeyspaceShow.
const (
	KeyspaceCreate KeyspaceOp = 1
	// KeyspaceList is answered by a ReplyStatus that has the keyspaces.
	KeyspaceList   KeyspaceOp = 2
	KeyspaceDelete KeyspaceOp = 3
	KeyspaceQuota  KeyspaceOp = 4
	// KeyspaceImport creates a keyspace from a snapshot of etcd. The node asks for the file with a
	// ReplyKeyspace that has More set, and the client sends the file in requests of KindPiece.
	// Meanwhile the node sends empty replies of the kind ReplyExport, to show that it is still
	// working. Request.Timeout is ignored.
	KeyspaceImport KeyspaceOp = 5
	// KeyspaceExport asks for the keyspace as a snapshot of etcd, which arrives as a series of
	// ReplyExport. Request.Timeout is ignored.
	KeyspaceExport KeyspaceOp = 6
	// KeyspaceForceDelete deletes a keyspace that has lost its majority. Unlike KeyspaceDelete, it
	// does not first commit a last entry in the keyspace's own log.
	KeyspaceForceDelete KeyspaceOp = 7
	// KeyspaceTrust makes the keyspace accept the client certificates of further CAs. Request.Value
	// has the CAs' certificates in DER, one after another.
	KeyspaceTrust KeyspaceOp = 8
	// KeyspaceDistrust removes the CAs whose SHA-256 is in Request.Value, or all if that is empty.
	KeyspaceDistrust KeyspaceOp = 9
	// KeyspaceOpen lets callers without a certificate use the keyspace, and KeyspaceClose
	// undoes that.
	KeyspaceOpen  KeyspaceOp = 10
	KeyspaceClose KeyspaceOp = 11
	// KeyspaceAccess asks who may use the keyspace. It is answered by a ReplyAccess if the
	// keyspace exists.
	KeyspaceAccess KeyspaceOp = 12
	// KeyspaceSettings reads the keyspace's settings, as OpSettings does for the cluster.
	// KeyspaceSet changes one setting, which is given as NAME=VALUE in Request.Value.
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

	// The remaining operations use the same series of messages as an import or an export.
	//
	// KeyspaceRestore is like KeyspaceImport, with further arguments (a Restoring) in
	// Request.Value. KeyspaceCopy creates the keyspace as a copy of another one, which the
	// Restoring in Request.Value names.
	KeyspaceRestore KeyspaceOp = 20
	KeyspaceCopy    KeyspaceOp = 21
	// KeyspaceRemains exports the surviving data of a keyspace. It is like KeyspaceExport, but
	// reads the most up-to-date replica that is reachable.
	KeyspaceRemains KeyspaceOp = 22
	// KeyspaceHash asks for a hash of the keyspace's state. The answer is a StateHash as JSON, in a
	// ReplyExport.
	KeyspaceHash KeyspaceOp = 23
	// KeyspaceBackupSettings reads the cluster's backup settings. The answer is a catalog.Backup as
	// JSON, in a ReplyExport. KeyspaceSetBackup replaces those settings by the ones in
	// Request.Value. With the field "force", empty settings stop a backup that lacks writes.
	// Neither names a keyspace.
	KeyspaceBackupSettings KeyspaceOp = 24
	KeyspaceSetBackup      KeyspaceOp = 25
)

// hasValue reports whether a request with op ends with Request.Value.
func (op KeyspaceOp) hasValue() bool { return ops.Keyspace(uint8(op)).Has(ops.WithValue) }

// Keyspace holds the operation and arguments of a KindKeyspace request.
type Keyspace struct {
	Op   KeyspaceOp
	Name string `cut:"text"`
	// Quota is in bytes, and is used by KeyspaceQuota and KeyspaceImport. For an import, 0 selects
	// the default quota.
	Quota int64 `max:"any"`
}

// ReuseOptions are the options of ReuseKeyspaceName.
type ReuseOptions struct {
	// KeepCertificates leaves the name's certificates valid, so that they open its next keyspace.
	// Use it only if that is for the same clients.
	KeepCertificates bool
}
