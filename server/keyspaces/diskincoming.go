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
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/tenant/filesize"
	"flotilla/mvcc"
	"flotilla/mvcc/etcdfile"
)

const (
	// maxBuildFactor is the maximum that building a file takes, as a multiple of the
	// snapshot's size.
	maxBuildFactor = 13
	// Space is reserved for diskReservationTTL, and a second for each minTransferRate bytes. No
	// notification comes when a transfer is abandoned.
	diskReservationTTL = 20 * time.Second
	minTransferRate    = 8 << 20
	// reclaimPeriod is how long a node frees whatever space it can after it has refused a snapshot.
	reclaimPeriod = 15 * time.Second
	// importSpaceTimeout is how long an import waits for the space of a node.
	importSpaceTimeout = 2 * time.Second
)

// incomingSnapshots has the space that is reserved for the snapshots that are being received. If
// each were checked alone, those of a node that has lost all its files could fill the disk
// together, and leave no space to build a file from any of them.
type incomingSnapshots struct {
	mu       sync.Mutex
	reserved map[flotilla.GroupID]diskReservation
	refused  time.Time
}

// diskReservation is the space that is reserved for one incoming snapshot and the file built
// from it.
type diskReservation struct {
	mvcc.Footprint
	at    flotilla.Index // the index of the snapshot
	until time.Time
}

// admit reserves the space for a replica of g, or fails with a *fileutil.LowSpaceError.
func (in *incomingSnapshots) admit(dir string, volumes []volume, g flotilla.GroupID, wanted diskReservation) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	maps.DeleteFunc(in.reserved, func(id flotilla.GroupID, other diskReservation) bool {
		return id == g || time.Now().After(other.until)
	})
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

// releaseBuilt ends the reservations of the replicas that have their file.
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

// AdmitReplica fails unless this node can store a snapshot of size bytes, and a file of that size.
func (n *Node) AdmitReplica(size int64) error {
	volumes, err := volumesOf(n.tempFiles.dir, n.freeSpace)
	if err != nil {
		return err
	}
	return new(incomingSnapshots).admit(n.tempFiles.dir, volumes, newKeyspace, diskReservation{
		Footprint: mvcc.Footprint{Size: size, File: size},
	})
}

// AdmitSnapshot fails unless this node has space for a snapshot of keyspace g and for the file that
// is built from it, beside the snapshots that it has admitted before. at and size are the
// snapshot's index and length in bytes. The host calls it before it receives the snapshot.
func (n *Node) AdmitSnapshot(g flotilla.GroupID, at flotilla.Index, size int64) (err error) {
	defer n.guard.Recover(g, panicLabelDiskSpace, &err)
	disk := &n.leases.diskSpace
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

	footprint := mvcc.Footprint{Size: size, File: size}
	lacksWorstCase := func(v volume) bool {
		return v.files && v.free < snapshotReserve+size+maxBuildFactor*size
	}
	if n.hasHost.Load() && slices.ContainsFunc(volumes, lacksWorstCase) {
		// The worst case does not fit, so get a better estimate. The size of the file depends on
		// how much of the snapshot is keys. The length of the snapshot does not tell that, but any
		// other replica can.
		peers := slices.DeleteFunc(n.membersOf(g), func(id flotilla.NodeID) bool {
			return id == n.host.NodeID()
		})
		askUntil(n.ctx, n.host, indexService, peers, g, 2*surveyTimeout, func(_ flotilla.NodeID, index uint64) bool {
			footprint.Index = int64(min(index, uint64(maxBuildFactor/2*size)))
			footprint.File += footprint.Index
			return index > 0
		})
	}
	return disk.incomingSnapshots.admit(n.tempFiles.dir, volumes, g, diskReservation{Footprint: footprint, at: at})
}

// Advance adds an entry without effect to the log of keyspace g, and waits until it is applied
// here. The host calls it to get rid of a snapshot that it has received.
func (n *Node) Advance(ctx context.Context, g flotilla.GroupID) (err error) {
	defer n.guard.Recover(g, "freeing disk space", &err)
	if !n.hasHost.Load() {
		return &flotilla.Error{Code: flotilla.CodeNotApplied, Detail: "the node is starting"}
	}
	_, err = n.caughtUp(ctx, g)
	return err
}

func (n *Node) serveIndex(ctx context.Context, _ flotilla.NodeID, g flotilla.GroupID) (uint64, error) {
	m, err := n.localMachine(ctx, g)
	if err != nil {
		return 0, err
	}
	return uint64(m.Footprint().Index), nil
}

// withSpaceCheck returns a producer that fails in the end unless the nodes have space for what
// produce has written.
func (disk *diskSpace) withSpaceCheck(produce producer) producer {
	return func(ctx context.Context, w io.Writer) (summary etcdfile.Summary, _ error) {
		file, err := filesize.OfState(func(measured io.Writer) (err error) {
			summary, err = produce(ctx, io.MultiWriter(w, measured))
			return err
		})
		if err != nil {
			return summary, err
		}
		return summary, disk.admitImport(ctx, mvcc.Footprint{Size: summary.Size, File: file})
	}
}

// admitImport fails unless every node that answers has space for a new keyspace: for its snapshot,
// its file and one more copy of the file. Any node may get a replica, and an import ends only when
// all replicas have the data. This node has stored the snapshot already.
func (disk *diskSpace) admitImport(ctx context.Context, f mvcc.Footprint) error {
	ctx, cancel := context.WithTimeout(ctx, importSpaceTimeout)
	defer cancel()
	nodes := disk.nodes()
	reports := headroomService.Gather(ctx, disk.node.host, nodes, peerrpc.None{})
	for _, id := range nodes {
		need := 2 * f.File
		if id != disk.node.host.NodeID() {
			need += f.Size
		}
		if report, answered := reports[id]; answered && report.headroom < need {
			return &flotilla.Error{Code: flotilla.CodeConflict, Detail: fmt.Sprintf(
				"node %d has room for %d MiB, and this keyspace needs %d MiB there: %s",
				id,
				max(report.headroom, 0)>>20,
				need>>20+1,
				freeSpaceAdvice,
			)}
		}
	}
	return nil
}
