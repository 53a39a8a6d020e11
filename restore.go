package flotilla

import (
	"context"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/restore"
	"flotilla/internal/sys/fileutil"
	"flotilla/quictransport/pki"
	"flotilla/snapshotstream/archive"
)

// Restore creates the data directory of one node of a new cluster from an archive, atomically. Run
// it at each node with the same Archive, Nodes, Epoch, BumpTime and certificate authority in cfg.
// Then Open each node without InitialCluster.
//
// The new cluster has the saved contents, its own id and a higher epoch than the saved one. It also
// skips the numbers that the old cluster may have used after the save:
//   - Keyspaces and groups of kv go on from higher revisions.
//   - The log of each data group other than a keyspace begins at a higher index. So its readers get
//     ErrCompacted for an old position, and its machine's Restore gets that higher index.
//   - The cluster picks higher ids for new groups. Admin.EnsureGroup still takes the lower ones.
//
// These numbers are derived from BumpTime, which a cluster of several nodes therefore needs.
func Restore(ctx context.Context, cfg RestoreConfig) (Restored, error) {
	if err := fileutil.MakeAbs(&cfg.Archive, &cfg.Dir, &cfg.TLSDir, &cfg.CADir); err != nil {
		return Restored{}, err
	}
	restored, err := restore.Run(ctx, restore.Config(cfg))
	return Restored(restored), err
}

// RestoreConfig describes the restore of one node of a new cluster from an archive, which is a
// saved copy of an old cluster. Archive, Dir, NodeID and Nodes are required.
//
// Each node of the new cluster is restored separately. The nodes arrive at the same cluster id
// because each computes it from the settings. So a setting that is "part of the cluster's id" must
// be the same at each node.
type RestoreConfig struct {
	// Archive is the archive's file, and Dir is the data directory to create. Dir may exist
	// already, but may hold only its tls folder.
	Archive, Dir string
	NodeID       NodeID
	// Nodes maps the members of the new cluster to their addresses. It must be the same at
	// each node.
	Nodes map[NodeID]string
	// Cluster is the new cluster's name, as in the certificates. The default is the name in the
	// archive.
	Cluster string
	// TLS holds the node's certificate. If it is nil, the certificate is read from TLSDir, which
	// defaults to Dir/tls. The CA is part of the cluster's id.
	TLS    *pki.Source
	TLSDir string
	// CADir is a directory with a CA from which the node issues its own certificate, as in
	// Config. It is an alternative to TLS and TLSDir. It is created if it does not exist,
	// and all nodes need the same CA.
	CADir string
	// Epoch is the new cluster's initial epoch. It is part of the cluster's id, so it must be the
	// same at each node. Default: the archive's plus a large margin.
	Epoch Epoch
	// BumpTime is a time after the old cluster has stopped. Revisions, log indexes and group ids
	// go on from numbers that are derived from it, so that none of the old cluster's is used again.
	// Take a new time for each restore. Restore refuses to repeat one in whose cluster the node has
	// run, if CADir or TLSDir still has the node's note of its membership.
	//
	// It is part of the cluster's id, so it must be the same at each node. For a cluster of one
	// node, the default is the present time. Several nodes need it.
	BumpTime time.Time
	// Progress, if not nil, is called periodically with the number of bytes read so far and the
	// archive's total.
	Progress func(done, total int64)
	// Free returns the number of free bytes in a directory. If it is nil, the operating system
	// is asked.
	Free func(dir string) (int64, error)
}

// Validate returns all errors of c, joined. It reads no file.
func (c *RestoreConfig) Validate() error { return (*restore.Config)(c).Validate() }

// Restored describes the result of Restore.
type Restored struct {
	Identity catalog.Identity
	// Epoch is the new cluster's initial epoch.
	Epoch Epoch
	// From is the archive's manifest, which describes the saved cluster. Sum is the archive's
	// checksum.
	From archive.Manifest
	Sum  [32]byte
	// Nodes is the number of nodes and Groups the number of groups. Here is the number of groups
	// with a replica on this node.
	Nodes, Groups, Here int
	// Keyspaces is the number of groups that are keyspaces.
	Keyspaces int
	// Revision is the highest revision that a keyspace on this node begins with.
	Revision int64
	// Bytes is how much of the archive was read.
	Bytes uint64
	// Notes tells the operator what the restore has not carried over, such as the settings of the
	// backup. It has one sentence per line.
	Notes string
}

// NotEmptyError says that the target directory of a Restore is not empty.
type NotEmptyError = catalog.NotEmptyError
