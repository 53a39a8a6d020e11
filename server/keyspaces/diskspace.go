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
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/util/guard"
	"flotilla/mvcc"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/voters"
)

// diskSpace keeps the disks from filling up. Freeing space takes writes too, for deletes,
// compactions and rewrites of files. That work is called maintenance here, and growth must be
// refused while it still fits.
//
// A node's headroom is its free space, less the reserves and less what maintenance needs
// (headroomLeft). A survey is one round of asking all nodes for a report of their headroom. A node
// runs surveys while it has writes. Between two surveys it admits only its share of the reported
// headroom, and counts the admitted bytes as spent. For example, with 420 MiB of headroom, three
// nodes and a diskAmplification of 14, each node may admit 10 MiB of commands.
//
// The larger a keyspace is, the more of the headroom it must leave to the others
// (diskReport.headroomFor), so the largest are refused first.
//
// A keyspace grows as long as a majority of its voters has space: one small or clogged disk is one
// unhealthy replica, which blocks no write. That replica fills up to the log's reserve and then
// falls behind. The majority keeps its space, so deletes still commit.
type diskSpace struct {
	node *Node
	// low says that this node had little space when it last measured, or has just started.
	low atomic.Bool
	// logLow says that the free space for this node's log was near logReserve when it was last
	// measured.
	logLow atomic.Bool
	// incomingSnapshots has the space that is reserved for snapshots which peers are sending.
	incomingSnapshots incomingSnapshots
	// deleteReservations has the space that is reserved for deletes which may not be applied yet.
	deleteReservations deleteReservations
	// lastShortage caches which keyspaces cannot grow, for the node's status.
	lastShortage atomic.Pointer[shortage]

	mu sync.Mutex
	// reports are the result of the last survey. The map is replaced, never changed.
	reports    map[flotilla.NodeID]diskReport
	nodeCount  int64 // how many nodes share each reported headroom
	spent      int64 // bytes admitted since the last survey began
	surveyedAt time.Time
	surveyDone chan struct{} // closed when the survey in progress ends; nil without one
}

const (
	// logReserve is the free space below which the log takes no entries. A snapshot is stored only
	// if some space stays free afterwards: minReserve plus the snapshot's size, but no more than
	// snapshotReserve. So a snapshot of 10 MiB must leave 58 MiB free, and one of 1 GiB must leave
	// 128 MiB.
	logReserve      = 64 << 20
	minReserve      = 48 << 20
	snapshotReserve = 128 << 20
	// The folders of the log and of the snapshots in a data directory.
	logFolder, snapshotFolder = "log", "snap"
	// logMargin is the space above logReserve that writes which make a keyspace grow may not use.
	// It is left for the entries of group 0, and for deletes, compactions and expiries.
	logMargin = 12 << 20
	// diskAmplification is how many bytes of disk one written byte may eventually take. The worst
	// case is a byte of a long key: 1 in the log, 1 in the snapshot, 4 in the file, and 8 in the
	// space that is kept free for the maintenance of the largest keyspace.
	diskAmplification = 14
	// A node is low on space, and frees whatever it can, once its headroom is no more than
	// lowHeadroom plus the size of its largest keyspace.
	lowHeadroom = 192 << 20
	// surveyTTL is how long the result of a survey (see diskSpace) counts as fresh. surveyTimeout
	// is how long a survey waits for a node's report.
	surveyTTL     = 500 * time.Millisecond
	surveyTimeout = 250 * time.Millisecond
	// fullNodeTTL is how long a node that a survey has found full counts as full. Only writes cause
	// surveys, so on an idle node the result would otherwise stand for ever.
	fullNodeTTL = 10 * time.Minute

	// panicLabelDiskSpace names this work in the report of a panic.
	panicLabelDiskSpace = "measuring the room on the disks"

	freeSpaceAdvice = serving.FreeDisks
)

// quorumHasSpace reports whether keyspace g may grow on the voters ids: a majority has space, or no
// voter is known to lack it. The function suffices decides whether one voter's headroom is enough.
//
// A voter without a report is down. It blocks no write, but does not count towards the majority.
func quorumHasSpace(
	reports map[flotilla.NodeID]diskReport,
	g flotilla.GroupID,
	ids []flotilla.NodeID,
	suffices func(headroom int64) bool,
) bool {
	anyFull := false
	tally := voters.Count(ids, func(id flotilla.NodeID) voters.Facts {
		report, known := reports[id]
		full := known && !suffices(report.headroomFor(g))
		anyFull = anyFull || full
		// A full voter is passed as Uncertain, because SureOfQuorum counts only the voters that are
		// neither Down nor Uncertain.
		return voters.Facts{Down: !known, Uncertain: full}
	})
	return !anyFull || tally.SureOfQuorum()
}

// growthVerdict is what the last survey says about a command that makes a keyspace grow.
type growthVerdict uint8

const (
	// growthFits means that the bytes are within what is left of this node's share.
	growthFits growthVerdict = iota
	// votersLackSpace means that the bytes would not fit even if nothing had been spent.
	votersLackSpace
	// needsSurvey means that no survey has finished yet, or that this node has spent its share. A
	// new survey may give it another.
	needsSurvey
)

// start registers the services for disk space, and begins to watch for a shortage.
func (disk *diskSpace) start() {
	// Assume that disk space is low until it has been measured.
	disk.low.Store(true)
	// These three services answer other nodes' questions about disk space: how much this node has
	// for keyspaces, whether certain commands fit, and how large a replica's index of keys is.
	headroomService.Serve(disk.node.host, disk.serve)
	fitService.Serve(disk.node.host, disk.serveFit)
	indexService.Serve(disk.node.host, disk.node.serveIndex)
	disk.node.runPeriodically(shortageInterval, disk.watchShortage())
}

// shareOf returns how many bytes of commands this node may admit out of a voter's headroom. All
// nodes admit writes independently, so each gets an equal part. The caller holds disk.mu.
func (disk *diskSpace) shareOf(headroom int64) int64 {
	return headroom / diskAmplification / disk.nodeCount
}

// judge decides from the last survey whether keyspace g may grow by size bytes. It changes nothing
// and never waits: admit acts on its verdict. The caller holds disk.mu.
//
// The first command after a survey may exceed the share by up to MaxCommand, the size of the
// largest command. Otherwise a small share would refuse large commands while small ones still pass.
// This way, all are refused once the headroom is gone.
func (disk *diskSpace) judge(g flotilla.GroupID, voterIDs []flotilla.NodeID, size int64) growthVerdict {
	fitsAsFirst := func(headroom int64) bool { return headroom > 0 && size <= disk.shareOf(headroom)+MaxCommand }
	if !quorumHasSpace(disk.reports, g, voterIDs, fitsAsFirst) {
		return votersLackSpace
	}
	if disk.reports == nil {
		return needsSurvey
	}
	isFirst := disk.spent == 0
	withinShare := func(headroom int64) bool { return disk.spent+size <= disk.shareOf(headroom) }
	if isFirst || quorumHasSpace(disk.reports, g, voterIDs, withinShare) {
		return growthFits
	}
	return needsSurvey
}

// admit reports whether keyspace g may grow by size bytes on its voters. It asks judge, counts the
// bytes as spent if they fit, and starts a survey if one is due. It waits for a new survey only if
// the last one does not allow the bytes, and then asks judge again.
func (disk *diskSpace) admit(ctx context.Context, g flotilla.GroupID, voterIDs []flotilla.NodeID, size int64) bool {
	disk.mu.Lock()
	defer disk.mu.Unlock()
	for waited := false; ; waited = true {
		verdict := disk.judge(g, voterIDs, size)
		shareUsedUp := verdict == needsSurvey && disk.spent > 0
		// Start a survey if the last one is old, or if the share is used up. A shortage alone
		// starts none, so that a refused client cannot cause a survey with each retry.
		if time.Since(disk.surveyedAt) > surveyTTL || shareUsedUp {
			disk.beginSurvey()
		}
		if verdict == growthFits {
			disk.spent += size
			return true
		}

		// Wait for the survey in progress and try again, unless there is none or a fresh survey has
		// confirmed the shortage.
		surveyDone := disk.surveyDone
		if surveyDone == nil || (verdict == votersLackSpace && waited) {
			// Refuse the bytes. The exception is that no survey has ever finished: nothing is known
			// of the disks then, and the write is admitted.
			return disk.reports == nil
		}

		disk.mu.Unlock()
		select {
		case <-surveyDone:
		case <-ctx.Done():
		}

		disk.mu.Lock()
		if ctx.Err() != nil {
			return true // let the proposal go ahead, so that it fails with the timeout
		}
	}
}

// nodes returns all nodes of the cluster that have not been removed.
func (disk *diskSpace) nodes() (ids []flotilla.NodeID) {
	for _, n := range disk.node.host.View().Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// beginSurvey starts a survey unless one is in progress. The caller holds disk.mu.
func (disk *diskSpace) beginSurvey() {
	if disk.surveyDone == nil && disk.node.ctx.Err() == nil {
		disk.surveyDone = make(chan struct{})
		before, spent := disk.reports, disk.spent
		// The goroutine ends within twice surveyTimeout.
		go disk.node.guard.Try(guard.NoGroup, panicLabelDiskSpace, func() { disk.survey(before, spent) })
	}
}

// survey asks all nodes for their headroom, and stores their reports. before has the previous
// reports. spent is the value of disk.spent when the survey began. The new reports include that
// growth, so it is taken off disk.spent at the end. For example, if disk.spent was 8 MiB and has
// risen to 9 MiB during the survey, 1 MiB counts against the new reports.
func (disk *diskSpace) survey(before map[flotilla.NodeID]diskReport, spent int64) {
	ctx, cancel := context.WithTimeout(disk.node.ctx, surveyTimeout)
	defer cancel()
	nodes := disk.nodes()
	reports := map[flotilla.NodeID]diskReport{}
	defer func() {
		disk.mu.Lock()
		defer disk.mu.Unlock()
		close(disk.surveyDone)
		disk.reports = reports
		disk.nodeCount = int64(len(nodes))
		disk.spent -= spent
		disk.surveyedAt = time.Now()
		disk.surveyDone = nil
	}()

	// Collect the responses in another goroutine. If this node's own disk hangs, its call outlasts
	// ctx, and so does the loop over the responses. The survey then ends without it, at twice
	// surveyTimeout.
	replies := make(chan peerrpc.Answer[diskReport], len(nodes))
	go func() {
		defer disk.node.guard.Recover(guard.NoGroup, panicLabelDiskSpace, nil)
		for answer := range headroomService.Each(ctx, disk.node.host, nodes, peerrpc.None{}) {
			replies <- answer
		}
	}()
	hardDeadline, stop := context.WithTimeout(context.Background(), 2*surveyTimeout)
	defer stop()

	for range nodes {
		select {
		case answer := <-replies:
			if answer.Err == nil {
				reports[answer.Node] = answer.Reply
				continue
			}
			// A node that lacked space and has not answered in time still counts as full.
			report, known := before[answer.Node]
			timedOut := flotilla.CodeOf(answer.Err) == flotilla.CodeUnknownOutcome
			if known && report.lacksSpace() && timedOut {
				reports[answer.Node] = report
			}
		case <-hardDeadline.Done():
		}
	}
}

// serve answers another node's survey.
func (disk *diskSpace) serve(context.Context, flotilla.NodeID, peerrpc.None) (diskReport, error) {
	left, sizes, err := disk.measure()
	return diskReport{left, sizes}, err
}

// measure returns this node's headroom, which is that of its fullest volume, and the sizes of its
// keyspaces. It also updates disk.low.
func (disk *diskSpace) measure() (headroom int64, sizes map[flotilla.GroupID]int64, err error) {
	defer disk.node.guard.Recover(guard.NoGroup, panicLabelDiskSpace, &err)
	volumes, err := disk.volumes()
	if err != nil {
		return 0, nil, err
	}

	groups := disk.node.store.Groups()
	keyspaces := make([]mvcc.Footprint, 0, len(groups))
	var largest int64
	sizes = make(map[flotilla.GroupID]int64, len(groups))
	for _, g := range groups {
		if m := disk.node.store.Lookup(g); m != nil {
			var f mvcc.Footprint
			// guard.RunWithBackoff catches a panic of the machine. The keyspace then counts as
			// empty.
			_ = disk.node.guard.RunWithBackoff(g, panicLabelDiskSpace, func() error {
				f = m.Footprint()
				return nil
			})
			keyspaces = append(keyspaces, f)
			sizes[g] = f.Size
			largest = max(largest, f.Size)
		}
	}

	headroom = math.MaxInt64
	for _, v := range volumes {
		left := v.headroomLeft(keyspaces, flotilla.DiskUsage{})
		// With an empty DiskUsage, headroomLeft keeps back space as if no keyspace's file had been
		// written yet. Measuring the files on disk gives a better estimate, but is costly. Do that
		// only if the first estimate keeps back more than half of the free space.
		if left < v.free/2 {
			left = v.headroomLeft(keyspaces, disk.node.host.DiskUsage())
		}
		headroom = min(headroom, left)
	}

	// Having had to refuse a peer's snapshot for lack of space also counts as being low on space.
	refusedRecently := disk.incomingSnapshots.refusedRecently()
	disk.low.Store(refusedRecently || headroom <= lowHeadroom+largest)
	// While space is lacking, the store rewrites its files sooner, to free their garbage.
	disk.node.store.Squeeze(refusedRecently || diskReport{headroom, sizes}.lacksSpace())
	return headroom, sizes, nil
}

// volumes returns the volumes of this node, and records whether its log is nearly full.
func (disk *diskSpace) volumes() ([]volume, error) {
	volumes, err := volumesOf(disk.node.tempFiles.dir, disk.node.freeSpace)
	if err == nil {
		disk.logLow.Store(volumes[0].free < logReserve+logMargin)
	}
	return volumes, err
}

// ShortOfRoom returns the sizes of the local keyspaces if disk space is so low that growth may soon
// be refused, and otherwise nil. The host then frees whatever space it can.
//
// After a measurement that found ample space, ShortOfRoom only checks the free space for the log.
// It measures again once the survey for a write has found less.
func (n *Node) ShortOfRoom() (sizes map[flotilla.GroupID]int64) {
	disk := &n.diskSpace
	// This call refreshes disk.logLow, and measure below refreshes disk.low.
	_, _ = disk.volumes()
	if !disk.low.Load() && !disk.logLow.Load() && !disk.incomingSnapshots.refusedRecently() {
		return nil
	}
	_, sizes, _ = disk.measure()
	if !disk.low.Load() {
		return nil
	}
	return sizes
}

// Room returns this node's headroom, which is how many bytes the local keyspaces may grow before
// growth is refused. It also returns their sizes. The host calls it, so that replicas can be moved
// away before the disk is full.
func (n *Node) Room() (headroom int64, sizes map[flotilla.GroupID]int64, err error) {
	if !n.hasHost.Load() {
		return 0, nil, errors.New("the keyspaces have not started")
	}
	return n.diskSpace.measure()
}

// FullNodes returns the nodes that had no space for a new keyspace in the last survey, sorted. The
// host places no replica there. FullNodes starts no survey, and ignores a survey that is older than
// fullNodeTTL.
func (n *Node) FullNodes() (ids []flotilla.NodeID) {
	disk := &n.diskSpace
	disk.mu.Lock()
	defer disk.mu.Unlock()
	for id, report := range disk.reports {
		if report.headroomFor(newKeyspace) <= 0 && time.Since(disk.surveyedAt) < fullNodeTTL {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// volume is a file system that holds folders of a data directory. Each folder may be mounted or
// linked from elsewhere.
type volume struct {
	device                     any // its device
	free                       int64
	holdsFiles, holdsSnapshots bool // whether it holds the keyspaces' files, and their snapshots
}

// volumesOf returns the volumes of a data directory, that of the log first.
func volumesOf(dir string, freeSpace func(string) (int64, error)) (volumes []volume, _ error) {
	for _, folder := range []string{logFolder, flotilla.KeyspaceDir, snapshotFolder} {
		var stat syscall.Stat_t
		path := filepath.Join(dir, folder)
		err := syscall.Stat(path, &stat)
		if errors.Is(err, fs.ErrNotExist) { // a folder is created with its first file
			path, err = dir, syscall.Stat(dir, &stat)
		}
		if err != nil {
			return nil, err
		}

		i := slices.IndexFunc(volumes, func(v volume) bool { return v.device == stat.Dev })
		if i < 0 {
			free, err := freeSpace(path)
			if err != nil {
				return nil, err
			}
			i = len(volumes)
			volumes = append(volumes, volume{device: stat.Dev, free: free})
		}
		v := &volumes[i]
		v.holdsFiles = v.holdsFiles || folder == flotilla.KeyspaceDir
		v.holdsSnapshots = v.holdsSnapshots || folder == snapshotFolder
	}
	return volumes, nil
}

// headroomLeft returns the headroom of v on a node with these keyspaces. It keeps back the space to
// write their files in full, and the space for maintenance. used says how much of both is on disk
// already.
//
// Each maintenance operation frees what it replaces, and an operation that finds no space is
// refused or tried again. So space for the costliest operation of one keyspace is enough for all.
func (v volume) headroomLeft(keyspaces []mvcc.Footprint, used flotilla.DiskUsage) int64 {
	// keep is the free space that growth must not use. files is the size of all keyspaces' files
	// once they are written in full, and largest is that of the largest file.
	keep := int64(logReserve)
	var files, largest int64
	for _, f := range keyspaces {
		keep = max(keep, v.needForMaintenance(f))
		files += f.File
		largest = max(largest, f.File)
	}
	// used.Unfinished is the size of the file copies and snapshots that are being written. They
	// have taken a part of the maintenance space already. The figure is a sum over the folders of
	// the keyspaces and of the snapshots, so it applies only to a volume that has both.
	if v.holdsFiles && v.holdsSnapshots {
		keep -= min(used.Unfinished, largest)
	}
	if v.holdsFiles {
		// Keep space for the changes that are still in memory and have yet to reach the files.
		keep += max(files-used.Keyspaces, 0)
	}
	return v.free - logMargin - keep
}

// needForMaintenance returns the free space that v must have for the costliest of these operations
// on a keyspace:
//   - building its file from a peer's snapshot, beside the old file;
//   - deleting all its keys, and then copying the file;
//   - writing its snapshot.
//
// All fields of f are in bytes: Size is the snapshot, File the file, Index the key index within the
// file, and Delete what a delete of all keys writes.
func (v volume) needForMaintenance(f mvcc.Footprint) int64 {
	need := v.needForReplica(f)
	if v.holdsFiles {
		need = max(need, logReserve+f.Delete+f.File)
	}
	if v.holdsSnapshots {
		// This term starts from logReserve, and not from the lower minReserve that storing a
		// snapshot demands. So a log on the same volume still takes entries once the snapshot is
		// written.
		need = max(need, min(logReserve+f.Size, snapshotReserve)+f.Size)
	}
	return need
}

// needForReplica returns the free space that v must have for a snapshot to be received and
// restored. During the restore the key index is on disk twice, so Index is added to File, which
// includes it once.
func (v volume) needForReplica(f mvcc.Footprint) (need int64) {
	if v.holdsFiles {
		need += f.File + f.Index
	}
	if v.holdsSnapshots {
		need += f.Size
	}
	if v.holdsFiles || v.holdsSnapshots {
		// This is the space that package snapshotstream demands to stay free when it stores a
		// snapshot. For a snapshot below 16 MiB, it is less than logReserve.
		need += min(minReserve+f.Size, snapshotReserve)
	}
	return need
}
