package flotilla

import (
	"context"

	"flotilla/catalog/restore"
	"flotilla/internal/sys/fileutil"
)

type (
	// RestoreConfig names the archive, the new cluster and the node to restore. It needs Archive,
	// Dir, NodeID, Nodes and a certificate or CADir. For all fields, run: go doc
	// flotilla/catalog/restore Config.
	RestoreConfig = restore.Config
	// Restored describes the result of a Restore.
	Restored = restore.Restored
	// NotEmptyError says that the target directory of a Restore is not empty.
	NotEmptyError = restore.NotEmptyError
)

// ErrUnfinished says that a Restore was interrupted, and has to be run again before a node can
// start from its directory.
var ErrUnfinished = restore.ErrUnfinished

// Restore creates the data directory of one node of a new cluster from an archive, atomically. Run
// it at each node with the same Archive, Nodes, Epoch and certificate authority in cfg. The new
// cluster has the saved contents, its own id and a higher epoch than the saved one. Then Open each
// node without InitialCluster.
func Restore(ctx context.Context, cfg RestoreConfig) (Restored, error) {
	if err := fileutil.MakeAbs(&cfg.Archive, &cfg.Dir, &cfg.TLSDir, &cfg.CADir); err != nil {
		return Restored{}, err
	}
	return restore.Run(ctx, cfg)
}
