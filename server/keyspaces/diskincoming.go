package keyspaces

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/format/filesize"
	"flotilla/internal/sys/fileutil"
	"flotilla/mvcc"
	"flotilla/mvcc/etcdfile"
	"flotilla/quictransport/peerrpc"
)

const (
	// maxBuildFactor bounds the disk space that it takes to build a keyspace's file from a
	// snapshot, as a multiple of the snapshot's size. The factor is so large because the file has
	// an index that repeats each key several times, and that index is on disk twice during
	// the build.
	maxBuildFactor = 13
	// The space for a snapshot stays reserved for diskReservationTTL plus the time that its
	// transfer takes at minTransferRate bytes per second. Reservations must expire, because this
	// package is not told when a transfer is abandoned.
	diskReservationTTL = 20 * time.Second
	minTransferRate    = 8 << 20
	// reclaimPeriod is how long a node keeps freeing all the space that it can, after it has
	// refused a snapshot.
	reclaimPeriod = 15 * time.Second
	// importSpaceTimeout is how long an import waits for the nodes to report their free space.
	importSpaceTimeout = 2 * time.Second
)

// incomingSnapshots has the disk space that is reserved for the snapshots that this node is
// receiving.
//
// A replica that is new or far behind gets a snapshot from its leader, and builds the keyspace's
// file from it. For a while the disk must hold both. So before a transfer, AdmitSnapshot estimates
// the size of the file, and reserves space for the snapshot and the file. The reservation ends when
// the file is built, or when it expires.
//
// It is not enough to compare each snapshot separately with the free space. A node that has lost
// all its files receives many snapshots together. They could fill the disk, and leave no space to
// build a file from any of them.
type incomingSnapshots struct {
	mu       sync.Mutex
	reserved map[flotilla.GroupID]diskReservation
	// refused is when a snapshot was last refused.
	refused time.Time
}

// diskReservation is the space that is reserved for one incoming snapshot and the file built from
// it. All fields of the Footprint are in bytes: Size is the snapshot, File is the file, and Index
// is the part of the file that indexes the keys.
type diskReservation struct {
	mvcc.Footprint
	at    flotilla.Index // the Raft index of the snapshot
	until time.Time
}

// admit reserves the space for a replica of g, or fails with a *fileutil.LowSpaceError. volumes are
// the file systems that hold the data directory dir.
func (in *incomingSnapshots) admit(dir string, volumes []volume, g flotilla.GroupID, wanted diskReservation) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	// Drop the expired reservations, and an earlier one for g, which the new one replaces.
	maps.DeleteFunc(in.reserved, func(id flotilla.GroupID, other diskReservation) bool {
		return id == g || time.Now().After(other.until)
	})
	// Every volume must have space for the new reservation and all others together.
	all := wanted.Footprint
	for _, other := range in.reserved {
		all.Size += other.Size
		all.File += other.File
		all.Index += other.Index
	}

	for _, v := range volumes {
		if need := v.needForReplica(all); v.free < need {
			in.refused = time.Now()
			return &fileutil.LowSpaceError{Dir: dir, Free: v.free, Need: need}
		}
	}
	if in.reserved == nil {
		in.reserved = map[flotilla.GroupID]diskReservation{}
	}
	wanted.until = time.Now().Add(diskReservationTTL + time.Duration(wanted.Size/minTransferRate)*time.Second)
	in.reserved[g] = wanted
	return nil
}

// releaseBuilt ends the reservations for which built reports that the replica has built its file.
func (in *incomingSnapshots) releaseBuilt(built func(flotilla.GroupID, diskReservation) bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	maps.DeleteFunc(in.reserved, built)
}

func (in *incomingSnapshots) refusedRecently() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return time.Since(in.refused) < reclaimPeriod
}

// AdmitSnapshot fails unless this node has space for a snapshot of keyspace g and for the file that
// is built from it, beside the snapshots that it has admitted before. at is the snapshot's Raft
// index, and size is its length in bytes. The host calls it before it receives the snapshot.
func (n *Node) AdmitSnapshot(g flotilla.GroupID, at flotilla.Index, size int64) (err error) {
	defer n.guard.Recover(g, panicLabelDiskSpace, &err)
	disk := &n.diskSpace
	// A replica that has reached the Raft index of its snapshot has built its file.
	disk.incomingSnapshots.releaseBuilt(func(id flotilla.GroupID, reservation diskReservation) bool {
		m := n.store.Lookup(id)
		if m == nil {
			return false
		}
		applied, _ := m.Latest()
		return applied >= reservation.at
	})
	volumes, err := disk.volumes()
	if err != nil {
		return err
	}

	footprint := n.estimateFootprint(g, size, volumes)
	return disk.incomingSnapshots.admit(n.tempFiles.dir, volumes, g, diskReservation{Footprint: footprint, at: at})
}

// estimateFootprint estimates the disk space for a snapshot of keyspace g that has size bytes, and
// for the file that is built from it.
func (n *Node) estimateFootprint(g flotilla.GroupID, size int64, volumes []volume) mvcc.Footprint {
	// Assume at first that the file is as large as the snapshot. An error in that estimate does no
	// harm if even the worst case fits on the volume that holds the keyspaces' files.
	footprint := mvcc.Footprint{Size: size, File: size}
	worstCase := snapshotReserve + size + maxBuildFactor*size
	lacksWorstCase := func(v volume) bool { return v.holdsFiles && v.free < worstCase }
	if !n.hasHost.Load() || !slices.ContainsFunc(volumes, lacksWorstCase) {
		return footprint
	}

	// The file is about the snapshot plus the key index, whose size depends on how much of the data
	// is keys. The length of the snapshot does not tell that, so ask the other replicas.
	peers := slices.DeleteFunc(n.membersOf(g), func(id flotilla.NodeID) bool {
		return id == n.host.NodeID()
	})
	var indexBytes uint64
	untilReported := func(_ flotilla.NodeID, reported uint64) (done bool) {
		indexBytes = reported
		return reported > 0
	}
	askUntil(n.ctx, n.host, indexService, peers, g, 2*surveyTimeout, untilReported)

	// Cap the peer's answer at the worst case. The key index is on disk twice during the build, so
	// it can be at most half of maxBuildFactor times the snapshot.
	footprint.Index = int64(min(indexBytes, uint64(maxBuildFactor/2*size)))
	footprint.File += footprint.Index
	return footprint
}

// Advance adds an entry without effect to the log of keyspace g, and waits until it is applied
// here. The host calls it to free disk space, because the host can delete a snapshot that it has
// received only after the replica has moved past that snapshot's index.
func (n *Node) Advance(ctx context.Context, g flotilla.GroupID) (err error) {
	defer n.guard.Recover(g, "freeing disk space", &err)
	if !n.hasHost.Load() {
		return &flotilla.Error{Code: flotilla.CodeNotApplied, Detail: "the node is starting"}
	}
	_, err = n.caughtUp(ctx, g)
	return err
}

// serveIndex handles indexService. It tells a peer how many bytes the key index takes in the file
// of the local replica.
func (n *Node) serveIndex(ctx context.Context, _ flotilla.NodeID, g flotilla.GroupID) (uint64, error) {
	m, err := n.localMachine(ctx, g)
	if err != nil {
		return 0, err
	}
	return uint64(m.Footprint().Index), nil
}

// withSpaceCheck wraps produce, which writes the state of a new keyspace for an import. While the
// state is written, the wrapper estimates the size of the keyspace's file that will be built from
// it. Afterwards it fails unless the nodes have space for the keyspace.
func (disk *diskSpace) withSpaceCheck(produce producer) producer {
	return func(ctx context.Context, w io.Writer) (summary etcdfile.Summary, _ error) {
		fileBytes, err := filesize.OfState(func(measured io.Writer) (err error) {
			summary, err = produce(ctx, io.MultiWriter(w, measured))
			return err
		})
		if err != nil {
			return summary, err
		}
		return summary, disk.admitImport(ctx, mvcc.Footprint{Size: summary.Size, File: fileBytes})
	}
}

// admitImport fails unless every node that answers has space for a new keyspace: for its snapshot,
// its file and one more copy of the file. All nodes are checked because any of them may get a
// replica, and an import ends only when all replicas have the data. A node's headroom is the disk
// space that keyspaces may still use there.
func (disk *diskSpace) admitImport(ctx context.Context, f mvcc.Footprint) error {
	ctx, cancel := context.WithTimeout(ctx, importSpaceTimeout)
	defer cancel()
	const mib = 1 << 20
	nodes := disk.nodes()
	reports := headroomService.Gather(ctx, disk.node.host, nodes, peerrpc.None{})
	for _, id := range nodes {
		// Each node needs the file and one copy of it. This node has stored the snapshot already,
		// and the others have yet to receive it.
		need := 2 * f.File
		if id != disk.node.host.NodeID() {
			need += f.Size
		}
		if report, answered := reports[id]; answered && report.headroom < need {
			return &flotilla.Error{Code: flotilla.CodeConflict, Detail: fmt.Sprintf(
				"node %d has room for %d MiB, and this keyspace needs %d MiB there: %s",
				id,
				max(report.headroom, 0)/mib,
				need/mib+1, // rounded up
				freeSpaceAdvice,
			)}
		}
	}
	return nil
}
