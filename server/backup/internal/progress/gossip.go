package progress

import (
	"context"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/sys/fileutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// GossipService is the call with which nodes exchange positions. The request is a gossip, and the
// reply is a gossip with the positions that the request has asked for.
var GossipService = peerrpc.NewService("backup.gossip", peerrpc.Record[Gossip](&local.Codec), peerrpc.Record[Gossip](&local.Codec))

const (
	// PerGossip is the greatest number of groups in one call.
	PerGossip = 4096
	// PositionsFile is the name of the file in which a node stores the positions. Without it, no
	// node would know where to continue after a restart of all nodes, and every keyspace would need
	// a new base (a full copy in the bucket).
	PositionsFile = "backup-positions"
	// StoreInterval is how often that file is written while positions advance.
	StoreInterval = 30 * time.Second
)

// Gossip is a message that shares positions between nodes.
//
// The leader of a group ships it, that is, uploads its commands to the bucket. The group's position
// says up to which log index that has been done. Any node may become the leader and must then
// continue from there, so every node keeps all positions in its tracker. They get there in
// three ways:
//
//   - A node that has shipped something sends the new positions to the others (announce).
//   - A node that lacks positions asks for them, by listing their groups in Wanted
//     (fetchPositions).
//   - A node that starts reads the positions that it has stored in positionsFile.
//
// A gossip serves as the request, the reply, and the content of that file. Series identifies the
// run of the backup, with one location and one set of keys, to which the positions belong. The
// tracker ignores positions of another series.
type Gossip struct {
	Series    uint64
	Positions []Position
	Wanted    []flotilla.GroupID
}

// Announce records the positions that this node has reached by shipping to the destination t, and
// sends them to the other nodes. s.shipments counts the uploads that this node knows of, whichever
// node made them.
func (ps *Positions) Announce(ctx context.Context, t *local.Target, positions []Position) {
	ps.Merge(t.Settings.Series, positions)
	ps.Shipments.Add(1)
	for some := range slices.Chunk(positions, PerGossip) {
		ps.gossip(ctx, Gossip{Series: t.Settings.Series, Positions: some})
	}
}

// FetchPositions asks the other nodes for the positions of groups. This node may be new, or may
// have been down when they were announced.
func (ps *Positions) FetchPositions(ctx context.Context, t *local.Target, groups []flotilla.GroupID) {
	for some := range slices.Chunk(groups, PerGossip) {
		ps.gossip(ctx, Gossip{Series: t.Settings.Series, Wanted: some})
	}
}

// FetchAllPositions asks the other nodes for the positions of all groups.
func (ps *Positions) FetchAllPositions(ctx context.Context, t *local.Target) {
	var all []flotilla.GroupID
	for g := range ps.Host.View().Live() {
		all = append(all, g.ID)
	}
	ps.FetchPositions(ctx, t, all)
}

// Gossip sends g to all other nodes that can be reached, and records the positions in their
// replies.
func (ps *Positions) gossip(ctx context.Context, g Gossip) {
	ctx, cancel := context.WithTimeout(ctx, local.GossipTimeout)
	defer cancel()
	others := slices.DeleteFunc(ps.Host.Reached(), func(node flotilla.NodeID) bool {
		return node == ps.Host.NodeID()
	})
	for a := range GossipService.Each(ctx, ps.Host, others, g) {
		if a.Err == nil {
			ps.Merge(a.Reply.Series, a.Reply.Positions)
		}
	}
}

// serveGossip answers gossipService. It records the positions in g, and replies with those of the
// groups in g.Wanted. It calls syncSeries first, so that the tracker has the series of the present
// settings.
func (ps *Positions) serveGossip(_ context.Context, _ flotilla.NodeID, g Gossip) (Gossip, error) {
	reply := Gossip{Series: ps.SyncSeries()}
	ps.Merge(g.Series, g.Positions)
	if len(g.Positions) > 0 {
		ps.Shipments.Add(1)
	}

	for _, id := range g.Wanted {
		p, known, _ := ps.Position(id)
		if known {
			reply.Positions = append(reply.Positions, p)
		}
		if m := ps.Keyspaces.Store().Lookup(id); m != nil && known {
			// m is the local replica of the keyspace. The tracker normally hears of each command as
			// m applies it, and so knows when the group has something to ship. It does not hear of
			// commands that arrived in a Raft snapshot. So if m is ahead of the position, call
			// markPending, which makes the next round of shipping check the group.
			if index, _ := m.Latest(); index > p.Index {
				ps.MarkPending(id, time.Now().UnixMilli())
			}
		}
	}
	return reply, nil
}

// storedPositions is the content of positionsFile. Gossip is an encoded gossip, and CRC its
// checksum. The checksum matters, because a position that damage has raised would leave a hole in
// the backup.
type storedPositions struct {
	Format  uint8
	Cluster wire.ClusterID
	Gossip  []byte
	CRC     uint32
}

// loadPositions reads positionsFile. A failure is only logged: the node then gets the positions
// from its peers, and if they lack them too, it ships new bases.
func (ps *Positions) loadPositions() {
	cluster, g, err := ReadPositions(filepath.Join(ps.Dir, PositionsFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
	// The node has never stored positions.
	case err != nil:
		ps.Log.Warn("the file with the backup's positions is not used", "file", PositionsFile, "error", err)
	case cluster == ps.Cluster():
		// The file proves that this node has taken part in that series before its restart.
		ps.JoinedSeries.Store(g.Series, nil)
		ps.Merge(g.Series, g.Positions)
	}
}

// ReadPositions decodes a positionsFile. It returns the positions and the id of their cluster.
func ReadPositions(path string) (cluster wire.ClusterID, g Gossip, _ error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return cluster, g, err
	}
	var file storedPositions
	if err := local.Codec.Unmarshal(b, &file); err != nil {
		return cluster, g, err
	}
	intact := file.Format == 1 && file.CRC == crc32.ChecksumIEEE(file.Gossip)
	if !intact || local.Codec.Unmarshal(file.Gossip, &g) != nil {
		return cluster, g, contents.ErrDamaged
	}
	return file.Cluster, g, nil
}

// PositionsFileState describes what was last written to positionsFile, and when.
type PositionsFileState struct {
	series  uint64
	Version trackerVersion
	at      time.Time
}

// StorePositions writes positionsFile if the positions have changed, and returns the file's new
// state. was is the result of the previous call, and the caller sets last in its final call.
//
// A position that has only advanced waits for storeInterval, since an outdated one merely causes
// commands to be shipped twice. A new one does not wait. If all nodes crashed without it, the
// keyspace would begin again with a base, and its last writes before the crash would lie in a gap.
func (ps *Positions) StorePositions(was PositionsFileState, last bool) PositionsFileState {
	now := PositionsFileState{series: ps.Series.Load(), Version: ps.Version(), at: time.Now()}
	onlyAdvanced := now.series == was.series && now.Version.beginnings == was.Version.beginnings
	mayWait := !last && onlyAdvanced && time.Since(was.at) < StoreInterval
	if now.Version == was.Version || mayWait {
		return was
	}
	series, positions := ps.All()
	if len(positions) == 0 {
		return was
	}
	body := local.Codec.Marshal(&Gossip{Series: series, Positions: positions})
	b := local.Codec.Marshal(&storedPositions{
		Format:  1,
		Cluster: ps.Cluster(),
		Gossip:  body,
		CRC:     crc32.ChecksumIEEE(body),
	})
	// The host reports a failing disk, so the error can be dropped here.
	if fileutil.WriteAtomic(filepath.Join(ps.Dir, PositionsFile), b) != nil {
		return was
	}
	return now
}
