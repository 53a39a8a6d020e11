package restore

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"flotilla/internal/admin/saved"
	"flotilla/internal/format/filesize"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
)

const (
	// logReserve is the free disk space that a node needs for its log to accept entries.
	logReserve = 64 << 20
	// maxKeptSnapshot is the size up to which a keyspace keeps a full snapshot in addition to its
	// own file. The value assumes the default of flotilla.Config.SnapshotThreshold.
	maxKeptSnapshot = 16 << 20
)

// spaceNeeded is the further disk space that a restored node will need at its first start.
//
// A restore writes only a snapshot of each keyspace into the data directory. At its first start the
// node builds each keyspace's own file from that snapshot. The restore adds up the sizes as it
// writes (writeKeyspace), and fails if the files would not fit (checkSpace).
type spaceNeeded struct {
	// files is the total size of the keyspaces' files.
	files int64
	// reclaimable is the total size of the snapshots that can be deleted once their keyspace's file
	// is built. largest is the size of the largest of them.
	reclaimable, largest int64
}

// writeKeyspace writes the snapshot of a keyspace from its saved state, and adds the space that the
// keyspace will need to b.spaceNeeded. It raises the keyspace's revision by the amount that
// b.revisionBump returns, so that no revision which the lost cluster may have used is used again.
// origin is the keyspace's membership in the restored cluster.
func (b *builder) writeKeyspace(to io.Writer, from saved.Snapshot, origin wire.Membership) error {
	snapshot := &byteio.CountingWriter{To: to}
	// In one pass, copy the state and estimate the size of the file that will be built from it.
	fileBytes, err := filesize.OfState(func(measured io.Writer) error {
		return copyKeyspace(io.MultiWriter(snapshot, measured), from.Body, b.plan.Old.Level(), func(revision int64) int64 {
			return b.revisionBump(revision, from.History)
		})
	})
	needed := &b.spaceNeeded
	needed.files += fileBytes
	// A large keyspace with several voters drops its snapshot once its file is built. Other
	// keyspaces keep both.
	if len(origin.Voters) > 1 && snapshot.N > maxKeptSnapshot {
		needed.reclaimable += snapshot.N
		needed.largest = max(needed.largest, snapshot.N)
	}
	return err
}

// checkSpace returns an error if the data directory dir has too little free space for the node to
// build its keyspaces' files.
func (b *builder) checkSpace(dir string) error {
	if b.spaceNeeded.files == 0 {
		return nil
	}
	need := logReserve + b.spaceNeeded.files
	free := b.cfg.Free
	if free == nil {
		free = fileutil.FreeSpace
	}

	keyspaceDir := filepath.Join(dir, "keyspaces")
	if _, err := os.Stat(keyspaceDir); err == nil {
		// The operator has given the keyspaces their own volume.
		dir = keyspaceDir
	} else {
		// Snapshots and files share a volume, so each snapshot that is dropped makes space for the
		// next file. The last one to be dropped makes space too late, because a snapshot must exist
		// while its own file is built. Assume that this is the largest. For example, droppable
		// snapshots of 1, 2 and 5 GiB reduce the need by 3 GiB.
		need -= b.spaceNeeded.reclaimable - b.spaceNeeded.largest
	}
	if _, err := fileutil.CheckSpace(free, dir, need); err != nil {
		return fmt.Errorf("the files of the keyspaces would not fit: %w", err)
	}
	return nil
}
