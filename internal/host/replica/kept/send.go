package kept

import (
	"bytes"
	"context"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sort"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

const (
	// transferIdle is how long a transfer lasts without a request.
	transferIdle = time.Minute
	// maxTransfers bounds the memory of transfers, each of which holds a table of contents.
	maxTransfers = 16
)

// Contents is the table of contents with which a save begins.
type Contents struct {
	Kind   string
	Groups []ops.AsideGroup
	// Files follow in this order. A single file has the path "".
	Files []File
	// Problem says why Files may lack something that the folder has.
	Problem string
	// Catalog is the node's present catalog as View.WriteState writes it, if the folder has none of
	// its own. Cluster, ClusterName and Applied belong to it.
	Catalog     []byte
	Cluster     wire.ClusterID
	ClusterName string
	Applied     wire.Index
}

// File is a file of a save. Its path is relative to the folder.
type File struct {
	Path  string
	Bytes int64
}

// codec encodes the calls between nodes, and Contents. Its limits are those of package ops.
var codec = record.Codec{
	Limits:      record.Limits{"text": 512, "kind": 64, "name": 63, "nodes": 128, "groups": 20_002},
	SkipUnknown: true,
}

// transfer is a save that is under way. It presents the table of contents and the files as one
// series of bytes, so that a thousand small files take few requests, and any request can be
// repeated. Only lastUsed changes, under Keeper.mu.
type transfer struct {
	path     string
	contents []byte
	files    []File
	// ends has, for each file, the offset at which it ends.
	ends     []int64
	bytes    int64
	lastUsed time.Time
}

// Open implements Nodes.
func (k *Keeper) Open(ctx context.Context, q ops.AsideRequest) (ops.AsideTicket, error) {
	if err := k.takeTurn(ctx); err != nil {
		return ops.AsideTicket{}, err
	}
	defer k.endTurn()
	e, err := k.find(q.Path)
	if err != nil {
		return ops.AsideTicket{}, err
	}
	contents, err := k.contentsOf(e)
	if err != nil {
		return ops.AsideTicket{}, refusal("%s: %v", e.path, err)
	}

	t := &transfer{path: e.path, contents: codec.Marshal(&contents), files: contents.Files, lastUsed: time.Now()}
	t.bytes = int64(len(t.contents))
	for _, f := range t.files {
		t.bytes += f.Bytes
		t.ends = append(t.ends, t.bytes)
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	k.dropIdleTransfers()
	if len(k.transfers) >= maxTransfers {
		return ops.AsideTicket{}, refusal("the node is busy with %d other saves: try again later", maxTransfers)
	}
	ticket := rand.Uint64() // random, because a counter would repeat its tickets after a restart
	k.transfers[ticket] = t
	return ops.AsideTicket{Ticket: ticket, ContentsBytes: int64(len(t.contents)), Bytes: t.bytes}, nil
}

// contentsOf lists the files of e. One that cannot be reached does not keep the others from being
// saved.
func (k *Keeper) contentsOf(e *entry) (Contents, error) {
	cluster := newCluster(&k.cfg)
	c := Contents{Kind: e.kind, Groups: cluster.describe(e).Groups}
	err := walk(k.fullPath(e.path), "", 0, func(relative string, info fs.FileInfo) {
		c.Files = append(c.Files, File{Path: relative, Bytes: info.Size()})
	})
	if err != nil && len(c.Files) == 0 {
		return c, err
	} else if err != nil {
		c.Problem = err.Error()
	}

	if view := cluster.now; e.kind == ops.AsideFolder && e.contents.catalog == nil && view != nil {
		var state bytes.Buffer
		if _, err := view.WriteState(&state); err != nil {
			return c, err
		}
		c.Catalog, c.Applied = state.Bytes(), view.Applied
		c.Cluster, c.ClusterName = view.Identity.ClusterID, view.Identity.ClusterName
	}
	return c, nil
}

// dropIdleTransfers forgets the transfers whose clients have gone. The caller holds k.mu.
func (k *Keeper) dropIdleTransfers() {
	maps.DeleteFunc(k.transfers, func(_ uint64, t *transfer) bool {
		return time.Since(t.lastUsed) >= transferIdle
	})
}

func (k *Keeper) isBeingSaved(path string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.dropIdleTransfers()
	for _, t := range k.transfers {
		if t.path == path {
			return true
		}
	}
	return false
}

// useTransfer returns the transfer that q names and keeps it alive, or ends it. It returns nil if
// there is none.
func (k *Keeper) useTransfer(q ops.AsidePartRequest) *transfer {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.dropIdleTransfers()
	t := k.transfers[q.Ticket]
	if q.End {
		delete(k.transfers, q.Ticket)
	} else if t != nil {
		t.lastUsed = time.Now()
	}
	return t
}

// Read implements Nodes.
func (k *Keeper) Read(_ context.Context, q ops.AsidePartRequest) (ops.AsidePart, error) {
	t := k.useTransfer(q)
	switch {
	case q.End:
		return ops.AsidePart{}, nil
	case t == nil:
		return ops.AsidePart{}, refusal("the node has restarted, or the save has paused too long: repeat it")
	case q.Offset < 0 || q.Offset >= t.bytes:
		return ops.AsidePart{}, refusal("the save is %d bytes long, so offset %d is out of range", t.bytes, q.Offset)
	}

	part := make([]byte, min(ops.AsidePartBytes, t.bytes-q.Offset))
	if err := t.readAt(k.fullPath(t.path), part, q.Offset); err != nil {
		return ops.AsidePart{}, refusal("%s cannot be read: %v", t.path, err)
	}
	if isZero(part) {
		part = nil
	}
	return ops.AsidePart{Data: part}, nil
}

func isZero(b []byte) bool { return bytes.Count(b, []byte{0}) == len(b) }

// readAt fills part with the bytes from offset on. root is the folder or the single file.
func (t *transfer) readAt(root string, part []byte, offset int64) error {
	if offset < int64(len(t.contents)) {
		n := copy(part, t.contents[offset:])
		part, offset = part[n:], offset+int64(n)
	}
	for len(part) > 0 {
		i := sort.Search(len(t.ends), func(i int) bool { return t.ends[i] > offset })
		left := t.ends[i] - offset
		n := min(int64(len(part)), left)
		if err := readFileAt(filepath.Join(root, t.files[i].Path), part[:n], t.files[i].Bytes-left); err != nil {
			return err
		}
		part, offset = part[n:], offset+n
	}
	return nil
}

func readFileAt(path string, into []byte, offset int64) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close() // it is only read
	_, err = f.ReadAt(into, offset)
	return err
}
