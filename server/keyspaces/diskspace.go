package keyspaces

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/cluster/voters"
	"flotilla/internal/replica/guard"
	"flotilla/internal/status/serving"
	"flotilla/mvcc"
)

const (
	// logReserve is the free space below which the log takes no entries. A snapshot leaves
	// minReserve plus its own size, up to snapshotReserve.
	logReserve      = 64 << 20
	minReserve      = 48 << 20
	snapshotReserve = 128 << 20
	// The folders of the log and of the snapshots in a data directory.
	logFolder, snapshotFolder = "log", "snap"
	// logMargin is kept above the log's reserve for group 0, deletes, compactions and expiries.
	logMargin = 12 << 20
	// diskAmplification is the space that a byte of a long key may eventually take: once in the log
	// and the snapshot, four times in the file, and eight times in what is kept free for the
	// largest keyspace.
	diskAmplification = 14
	// lowHeadroom is the space, beside the size of its largest keyspace, below which a node frees
	// whatever space it can.
	lowHeadroom = 192 << 20
	// surveyTTL is how long a survey of the nodes is used, and surveyTimeout how long it waits for
	// one of them.
	surveyTTL     = 500 * time.Millisecond
	surveyTimeout = 250 * time.Millisecond
	// fullNodeTTL is how long a node counts as full if nothing is written that would lead to
	// another survey.
	fullNodeTTL = 10 * time.Minute

	// panicLabelDiskSpace names this work in the report of a panic.
	panicLabelDiskSpace = "measuring the room on the disks"

	freeSpaceAdvice = serving.FreeDisks
)

// diskSpace keeps the disks from filling up. Freeing space takes writes too, for deletes,
// compactions and rewrites, so growth must be refused while those still fit. A node's headroom is
// its free space without the reserves and without what those writes need (headroomLeft).
//
// While a node has writes, it polls the others for their headroom (a survey), and spends only its
// share between two surveys. A keyspace must leave more space the larger it is
// (diskReport.headroomFor), so the largest are refused first.
//
// A keyspace grows as long as a majority of its voters has space: one small or clogged disk is one
// unhealthy replica, which blocks no write. That replica fills up to the log's reserve and then
// falls behind. The majority keeps its space, so deletes still commit.
type diskSpace struct {
	node *Node
	// low says that this node had little space when it last measured, or has just started.
	low atomic.Bool
	// logLow says that its log was near the reserve.
	logLow             atomic.Bool
	incomingSnapshots  incomingSnapshots
	deleteReservations deleteReservations
	lastShortage       atomic.Pointer[shortage]

	mu sync.Mutex
	// of the last survey; the map is replaced, never changed
	reports    map[flotilla.NodeID]diskReport
	nodeCount  int64 // the nodes that share each report
	spent      int64 // since the survey began
	surveyedAt time.Time
	running    chan struct{} // closed when the survey in progress ends; nil without one
}

// quorumHasSpace reports whether keyspace g may grow on the voters ids, where has says whether one
// voter's space suffices. That is so if a majority has space, or if no voter is known to lack it. A
// voter without a report is down or of an earlier version. It blocks no write, but does not count
// towards the majority.
func quorumHasSpace(
	reports map[flotilla.NodeID]diskReport,
	g flotilla.GroupID,
	ids []flotilla.NodeID,
	has func(headroom int64) bool,
) bool {
	anyFull := false
	tally := voters.Count(ids, func(id flotilla.NodeID) voters.Facts {
		o, known := reports[id]
		full := known && !has(o.headroomFor(g))
		anyFull = anyFull || full
		return voters.Facts{Down: !known, Uncertain: full}
	})
	return !anyFull || tally.SureOfQuorum()
}

// admit reports whether size more bytes of keyspace g fit on enough of nodes. It waits for a survey
// only if the last one does not allow them.
func (r *diskSpace) admit(ctx context.Context, g flotilla.GroupID, nodes []flotilla.NodeID, size int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	share := func(headroom int64) int64 { return headroom / diskAmplification / r.nodeCount }
	for waited := false; ; waited = true {
		// The first command after a survey may exceed a share, so that large and small commands are
		// refused from the same point on.
		short := !quorumHasSpace(r.reports, g, nodes, func(headroom int64) bool {
			return headroom > 0 && size <= share(headroom)+MaxCommand
		})
		fits := r.reports != nil && !short &&
			(r.spent == 0 ||
				quorumHasSpace(r.reports, g, nodes, func(headroom int64) bool {
					return r.spent+size <= share(headroom)
				}))
		// A keyspace that is refused starts no survey early, however often it tries while its
		// neighbours spend.
		if time.Since(r.surveyedAt) > surveyTTL || !fits && !short && r.spent > 0 {
			r.beginSurvey()
		}
		if fits {
			r.spent += size
			return true
		}

		running := r.running
		if running == nil || short && waited {
			return r.reports == nil
		}

		r.mu.Unlock()
		select {
		case <-running:
		case <-ctx.Done():
		}

		r.mu.Lock()
		if ctx.Err() != nil {
			return true // the proposal reports the timeout
		}
	}
}

func (r *diskSpace) nodes() (ids []flotilla.NodeID) {
	for _, n := range r.node.host.View().Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// beginSurvey starts a survey unless one is in progress. The caller holds r.mu.
func (r *diskSpace) beginSurvey() {
	if r.running == nil && r.node.ctx.Err() == nil {
		r.running = make(chan struct{})
		before, spent := r.reports, r.spent
		// it ends within twice surveyTimeout
		go r.node.guard.Try(guard.NoGroup, panicLabelDiskSpace, func() { r.survey(before, spent) })
	}
}

// survey asks all nodes. Their responses account for the growth that was spent before.
func (r *diskSpace) survey(before map[flotilla.NodeID]diskReport, spent int64) {
	ctx, cancel := context.WithTimeout(r.node.ctx, surveyTimeout)
	defer cancel()
	nodes := r.nodes()
	reports := map[flotilla.NodeID]diskReport{}
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		close(r.running)
		r.reports = reports
		r.nodeCount = int64(len(nodes))
		r.spent = r.spent - spent
		r.surveyedAt = time.Now()
		r.running = nil
	}()

	// If this node's own disk hangs, its call outlasts ctx, and so does the loop over the
	// responses. The survey must end all the same.
	replies := make(chan peerrpc.Answer[diskReport], len(nodes))
	go func() {
		defer r.node.guard.Recover(guard.NoGroup, panicLabelDiskSpace, nil)
		for a := range headroomService.Each(ctx, r.node.host, nodes, peerrpc.None{}) {
			replies <- a
		}
	}()
	late, stop := context.WithTimeout(context.Background(), 2*surveyTimeout)
	defer stop()

	for range nodes {
		select {
		case a := <-replies:
			if a.Err == nil {
				reports[a.Node] = a.Reply
			} else if o, known := before[a.Node]; known &&
				o.lacksSpace() &&
				flotilla.CodeOf(a.Err) == flotilla.CodeUnknownOutcome {
				reports[a.Node] = o // it is slow, and no less short than it was
			}
		case <-late.Done():
		}
	}
}

func (r *diskSpace) serve(context.Context, flotilla.NodeID, peerrpc.None) (diskReport, error) {
	left, sizes, err := r.measure()
	return diskReport{left, sizes}, err
}

// measure returns this node's headroom, and the sizes of its keyspaces.
func (r *diskSpace) measure() (smallest int64, sizes map[flotilla.GroupID]int64, err error) {
	defer r.node.guard.Recover(guard.NoGroup, panicLabelDiskSpace, &err)
	volumes, err := r.volumes()
	if err != nil {
		return 0, nil, err
	}

	groups := r.node.store.Groups()
	keyspaces := make([]mvcc.Footprint, 0, len(groups))
	var largest int64
	sizes = make(map[flotilla.GroupID]int64, len(groups))
	for _, g := range groups {
		if m := r.node.store.Lookup(g); m != nil {
			var f mvcc.Footprint
			_ = r.node.guard.Persist(g, panicLabelDiskSpace, func() error {
				f = m.Footprint()
				return nil
			})
			keyspaces, sizes[g], largest = append(keyspaces, f), f.Size, max(largest, f.Size)
		}
	}

	smallest = math.MaxInt64
	for _, v := range volumes {
		left := v.headroomLeft(keyspaces, flotilla.DiskUsage{})
		if left < v.free/2 { // only then is it worth measuring what is written already
			left = v.headroomLeft(keyspaces, r.node.host.DiskUsage())
		}
		smallest = min(smallest, left)
	}

	refusedRecently := r.incomingSnapshots.refusedRecently()
	r.low.Store(refusedRecently || smallest <= lowHeadroom+largest)
	r.node.store.Squeeze(refusedRecently || diskReport{smallest, sizes}.lacksSpace())
	return smallest, sizes, nil
}

// volumes returns those of this node, and records whether its log is nearly full.
func (r *diskSpace) volumes() ([]volume, error) {
	volumes, err := volumesOf(r.node.tempFiles.dir, r.node.freeSpace)
	if err == nil {
		r.logLow.Store(volumes[0].free < logReserve+logMargin)
	}
	return volumes, err
}

// ShortOfRoom returns the sizes of the local keyspaces if disk space is so low that growth may soon
// be refused, and otherwise nil. The host then frees whatever space it can. After a measurement
// that found ample space it looks only at the free space, until the survey for a write finds less.
func (n *Node) ShortOfRoom() (sizes map[flotilla.GroupID]int64) {
	r := &n.leases.diskSpace
	_, _ = r.volumes()
	if !r.low.Load() && !r.logLow.Load() && !r.incomingSnapshots.refusedRecently() {
		return nil
	}
	_, sizes, _ = r.measure()
	if !r.low.Load() {
		return nil
	}
	return sizes
}

// Room returns the disk headroom: by how many bytes the local keyspaces may grow before that is
// refused, and their sizes. The host asks, so that replicas can move away in time.
func (n *Node) Room() (headroom int64, sizes map[flotilla.GroupID]int64, err error) {
	if !n.hasHost.Load() {
		return 0, nil, errors.New("the keyspaces have not started")
	}
	return n.leases.diskSpace.measure()
}

// FullNodes returns the nodes that had no space for a new keyspace in the last survey, sorted. It
// starts no survey, so one that is older than fullNodeTTL says nothing. The host places no
// replica there.
func (n *Node) FullNodes() (ids []flotilla.NodeID) {
	r := &n.leases.diskSpace
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, o := range r.reports {
		if o.headroomFor(newKeyspace) <= 0 && time.Since(r.surveyedAt) < fullNodeTTL {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// volume is a file system that holds folders of a data directory. Each folder may be mounted or
// linked from elsewhere.
type volume struct {
	identity         any // its device
	free             int64
	files, snapshots bool // whether it holds the keyspaces' files, and their snapshots
}

// volumesOf returns the volumes of a data directory, that of the log first.
func volumesOf(dir string, freeSpace func(string) (int64, error)) (volumes []volume, _ error) {
	for _, folder := range []string{logFolder, flotilla.KeyspaceDir, snapshotFolder} {
		var stat syscall.Stat_t
		path := filepath.Join(dir, folder)
		err := syscall.Stat(path, &stat)
		if errors.Is(err, fs.ErrNotExist) { // it is made with its first file
			path, err = dir, syscall.Stat(dir, &stat)
		}
		if err != nil {
			return nil, err
		}

		i := slices.IndexFunc(volumes, func(v volume) bool { return v.identity == stat.Dev })
		if i < 0 {
			free, err := freeSpace(path)
			if err != nil {
				return nil, err
			}
			i = len(volumes)
			volumes = append(volumes, volume{identity: stat.Dev, free: free})
		}
		v := &volumes[i]
		v.files = v.files || folder == flotilla.KeyspaceDir
		v.snapshots = v.snapshots || folder == snapshotFolder
	}
	return volumes, nil
}

// headroomLeft returns the headroom of v on a node with these keyspaces. Their files must be
// written in full. Each maintenance operation frees what it replaces, and one that finds no space
// is refused or tried again. So space for the costliest operation of one keyspace is enough
// for all.
func (v volume) headroomLeft(keyspaces []mvcc.Footprint, used flotilla.DiskUsage) int64 {
	keep := int64(logReserve)
	var files, largest int64
	for _, f := range keyspaces {
		keep = max(keep, v.needForMaintenance(f))
		files = files + f.File
		largest = max(largest, f.File)
	}
	if v.files && v.snapshots { // a copy that is in progress has taken a part of its space already
		keep -= min(used.Unfinished, largest)
	}
	if v.files {
		keep += max(files-used.Keyspaces, 0)
	}
	return v.free - logMargin - keep
}

// needForMaintenance returns the free space that v must have for any one of these: to build a
// keyspace's file from a peer's snapshot beside the old one, to delete all its keys and then copy
// the file, and to write its snapshot.
func (v volume) needForMaintenance(f mvcc.Footprint) int64 {
	need := v.needForReplica(f)
	if v.files {
		need = max(need, logReserve+f.Delete+f.File)
	}
	if v.snapshots {
		need = max(need, min(logReserve+f.Size, snapshotReserve)+f.Size)
	}
	return need
}

// needForReplica returns the free space that v must have for a snapshot to be received and
// restored. The index is there twice meanwhile.
func (v volume) needForReplica(f mvcc.Footprint) (need int64) {
	if v.files {
		need += f.File + f.Index
	}
	if v.snapshots {
		need += f.Size
	}
	if v.files || v.snapshots {
		need += min(minReserve+f.Size, snapshotReserve)
	}
	return need
}
