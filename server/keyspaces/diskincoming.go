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

type diskReservation struct {
	mvcc.Footprint
	at    flotilla.Index // of the snapshot
	until time.Time
}

// admit reserves the space for a replica of g, or fails with a *fileutil.LowSpaceError.
func (a *incomingSnapshots) admit(dir string, volumes []volume, g flotilla.GroupID, f diskReservation) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.reserved, func(id flotilla.GroupID, p diskReservation) bool {
		return id == g || time.Now().After(p.until)
	})
	all := f.Footprint
	for _, p := range a.reserved {
		all.Size = all.Size + p.Size
		all.File = all.File + p.File
		all.Index = all.Index + p.Index
	}

	for _, v := range volumes {
		if need := v.needForReplica(all); v.free < need {
			a.refused = time.Now()
			return &fileutil.LowSpaceError{Dir: dir, Free: v.free, Need: need}
		}
	}
	if a.reserved == nil {
		a.reserved = map[flotilla.GroupID]diskReservation{}
	}
	f.until = time.Now().Add(diskReservationTTL + time.Duration(f.Size/minTransferRate)*time.Second)
	a.reserved[g] = f
	return nil
}

// releaseBuilt ends the reservations of the replicas that have their file.
func (a *incomingSnapshots) releaseBuilt(built func(flotilla.GroupID, diskReservation) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.reserved, built)
}

func (a *incomingSnapshots) refusedRecently() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.refused) < reclaimPeriod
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

// AdmitSnapshot fails unless this node can store a snapshot of keyspace g at that index, which has
// size bytes, and the file that is built from it, beside those that it has admitted before. The
// host calls it before it receives the snapshot.
func (n *Node) AdmitSnapshot(g flotilla.GroupID, at flotilla.Index, size int64) (err error) {
	defer n.guard.Recover(g, panicLabelDiskSpace, &err)
	r := &n.leases.diskSpace
	r.incomingSnapshots.releaseBuilt(func(id flotilla.GroupID, p diskReservation) bool {
		m := n.store.Lookup(id)
		if m == nil {
			return false
		}
		applied, _ := m.Latest()
		return applied >= p.at
	})
	volumes, err := r.volumes()
	if err != nil {
		return err
	}

	f := mvcc.Footprint{Size: size, File: size}
	if n.hasHost.Load() &&
		slices.ContainsFunc(volumes, func(v volume) bool {
			return v.files && v.free < snapshotReserve+size+maxBuildFactor*size
		}) {
		// The length of a snapshot does not tell how much of it is keys, but any other
		// replica does.
		peers := slices.DeleteFunc(n.membersOf(g), func(id flotilla.NodeID) bool {
			return id == n.host.NodeID()
		})
		askUntil(n.ctx, n.host, indexService, peers, g, 2*surveyTimeout, func(_ flotilla.NodeID, index uint64) bool {
			f.Index = int64(min(index, uint64(maxBuildFactor/2*size)))
			f.File += f.Index
			return index > 0
		})
	}
	return r.incomingSnapshots.admit(n.tempFiles.dir, volumes, g, diskReservation{Footprint: f, at: at})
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
func (r *diskSpace) withSpaceCheck(produce producer) producer {
	return func(ctx context.Context, w io.Writer) (s etcdfile.Summary, _ error) {
		file, err := filesize.OfState(func(measured io.Writer) (err error) {
			s, err = produce(ctx, io.MultiWriter(w, measured))
			return err
		})
		if err != nil {
			return s, err
		}
		return s, r.admitImport(ctx, mvcc.Footprint{Size: s.Size, File: file})
	}
}

// admitImport fails unless every node that answers has space for a keyspace: for its snapshot, its
// file and one more copy of that. Any node may get a replica, and an import ends only when all of
// them have it. This node has stored the snapshot already.
func (r *diskSpace) admitImport(ctx context.Context, f mvcc.Footprint) error {
	ctx, cancel := context.WithTimeout(ctx, importSpaceTimeout)
	defer cancel()
	nodes := r.nodes()
	reports := headroomService.Gather(ctx, r.node.host, nodes, peerrpc.None{})
	for _, id := range nodes {
		need := 2 * f.File
		if id != r.node.host.NodeID() {
			need += f.Size
		}
		if o, answered := reports[id]; answered && o.headroom < need {
			return &flotilla.Error{Code: flotilla.CodeConflict, Detail: fmt.Sprintf(
				"node %d has room for %d MiB, and this keyspace needs %d MiB there: %s",
				id,
				max(o.headroom, 0)>>20,
				need>>20+1,
				freeSpaceAdvice,
			)}
		}
	}
	return nil
}
