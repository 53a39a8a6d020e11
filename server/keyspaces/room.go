package keyspaces

import (
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/diskspace"
)

const (
	// roomService answers an empty request with the node's room as a varint, or with nothing if its log is full.
	roomService = "flotilla.room"
	// logReserve is the free space below which the log takes no entries, and snapshotReserve that below which no snapshot is written.
	logReserve      = 64 << 20
	snapshotReserve = 128 << 20
	// The folders of the log and of the snapshots in a data directory.
	logFolder, snapshotFolder = "log", "snap"
	// slack is kept above the log's reserve for group 0, deletes, compactions and expiries.
	slack = 12 << 20
	// copies is how often a byte of a keyspace may come to be on a disk: in the log, the file, two snapshots, and a rewrite.
	copies = 5
	// roomAge is for how long a survey of the nodes is used, and roomPatience how long it waits for one of them.
	roomAge      = 500 * time.Millisecond
	roomPatience = 250 * time.Millisecond
)

// room refuses growth while the disks can still take what frees space. A node's room is its free space without the reserves and
// without what its keyspaces will yet write. Each node asks the others for theirs while it has writes, and spends only its share
// between two surveys. A node that does not answer, or whose log is full already, holds nobody back: it is one sick replica.
type room struct {
	node *Node

	mu      sync.Mutex
	shares  map[flotilla.NodeID]int64 // the growth that this node may admit, by the node that stores it
	spent   int64                     // since the survey began
	at      time.Time
	running chan struct{} // closed when the survey under way ends; nil without one
}

// admit reports whether size more bytes fit on all of nodes. It waits for a survey only if the last one does not allow them.
func (r *room) admit(ctx context.Context, nodes []flotilla.NodeID, size int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for waited := false; ; waited = true {
		fits, short := r.shares != nil, false
		for _, id := range nodes {
			share, known := r.shares[id]
			// The first command after a survey may exceed a share, so that large and small ones are refused from the same point on.
			short = short || known && (share <= 0 || size > share+MaxCommand)
			fits = fits && !short && (!known || r.spent == 0 || r.spent+size <= share)
		}
		if r.running == nil && r.node.life.Err() == nil && (time.Since(r.at) > roomAge || !fits && r.spent > 0) {
			r.running = make(chan struct{})
			go r.survey(r.shares, r.spent) // it ends within twice roomPatience
		}
		if fits {
			r.spent += size
			return true
		}
		running := r.running
		if running == nil || short && waited {
			return r.shares == nil
		}
		r.mu.Unlock()
		select {
		case <-running:
		case <-ctx.Done():
		}
		if r.mu.Lock(); ctx.Err() != nil {
			return true // the proposal reports the timeout
		}
	}
}

func (r *room) nodes() (ids []flotilla.NodeID) {
	for _, n := range r.node.host.View().Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// survey asks all nodes. Their answers account for the growth that was spent before.
func (r *room) survey(before map[flotilla.NodeID]int64, spent int64) {
	ctx, cancel := context.WithTimeout(r.node.life, roomPatience)
	defer cancel()
	nodes, shares := r.nodes(), map[flotilla.NodeID]int64{}
	answers := make(chan map[flotilla.NodeID]int64, len(nodes))
	for _, id := range nodes {
		go func() {
			reply, err := r.node.host.Call(ctx, id, roomService, nil)
			if bytes, n := binary.Varint(reply); n > 0 {
				answers <- map[flotilla.NodeID]int64{id: bytes / copies / int64(len(nodes))}
			} else if share, known := before[id]; known && share <= 0 && flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome {
				answers <- map[flotilla.NodeID]int64{id: share} // it is slow, and no less short than it was
			} else {
				answers <- nil
			}
		}()
	}
	late, stop := context.WithTimeout(context.Background(), 2*roomPatience) // this node's own disk may hang
	defer stop()
	for range nodes {
		select {
		case a := <-answers:
			maps.Copy(shares, a)
		case <-late.Done():
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.running)
	r.shares, r.spent, r.at, r.running = shares, r.spent-spent, time.Now(), nil
}

func (r *room) serve(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
	volumes, err := volumesOf(r.node.files.dir)
	if err != nil || volumes[0].free < logReserve {
		return nil, err
	}
	var sum, largest int64
	for _, g := range r.node.store.Groups() {
		if m := r.node.store.Lookup(g); m != nil {
			size := m.Summary().Size
			sum, largest = sum+size, max(largest, size)
		}
	}
	least := int64(math.MaxInt64)
	for _, v := range volumes {
		left := v.roomLeft(sum, largest, flotilla.DiskUsage{})
		if left < v.free/2 { // only then is it worth measuring what is written already
			left = v.roomLeft(sum, largest, r.node.host.DiskUsage())
		}
		least = min(least, left)
	}
	return binary.AppendVarint(nil, least), nil
}

// volume is a file system that holds folders of a data directory. Each folder may be mounted or linked from elsewhere.
type volume struct {
	identity         any // its device
	free             int64
	files, snapshots bool // whether it holds the keyspaces' files, and their snapshots
}

// volumesOf returns the volumes of a data directory, that of the log first.
func volumesOf(dir string) (volumes []volume, _ error) {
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
			free, err := diskspace.Free(path)
			if err != nil {
				return nil, err
			}
			i, volumes = len(volumes), append(volumes, volume{identity: stat.Dev, free: free})
		}
		v := &volumes[i]
		v.files, v.snapshots = v.files || folder == flotilla.KeyspaceDir, v.snapshots || folder == snapshotFolder
	}
	return volumes, nil
}

// roomLeft returns the room of v on a node whose keyspaces have these sizes. Each will need its file and two snapshots, and the
// largest must be able to be written once more. Once there is data worth a snapshot, the snapshots' reserve is kept too.
func (v volume) roomLeft(sum, largest int64, used flotilla.DiskUsage) int64 {
	left := v.free - slack - min(logReserve+sum, snapshotReserve)
	if v.files {
		left -= max(sum-used.Keyspaces, 0)
	}
	if v.snapshots {
		left -= max(2*sum-used.Snapshots, 0)
	}
	if v.files || v.snapshots {
		left -= largest
	}
	return left
}
