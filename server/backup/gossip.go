package backup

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
	"flotilla/internal/format/record"
	"flotilla/internal/sys/fileutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// codec encodes the calls between the nodes, and the file of positions.
var codec = record.Codec{Limits: records.Limits}

// gossipService is the call with which nodes exchange positions. The request is a gossip, and the
// reply is a gossip with the positions that the request has asked for.
var gossipService = peerrpc.NewService("backup.gossip", peerrpc.Record[gossip](&codec), peerrpc.Record[gossip](&codec))

const (
	// perGossip is the greatest number of groups in one call.
	perGossip = 4096
	// positionsFile is the name of the file in which a node stores the positions. Without it, no
	// node would know where to continue after a restart of all nodes, and every keyspace would need
	// a new base (a full copy in the bucket).
	positionsFile = "backup-positions"
	// storeInterval is how often that file is written while positions advance.
	storeInterval = 30 * time.Second
)

// gossip is a message that shares positions between nodes.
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
type gossip struct {
	Series    uint64
	Positions []position
	Wanted    []flotilla.GroupID
}

// announce records the positions that this node has reached by shipping to the destination t, and
// sends them to the other nodes. s.shipments counts the uploads that this node knows of, whichever
// node made them.
func (ps *Positions) announce(ctx context.Context, t *target, positions []position) {
	ps.merge(t.settings.Series, positions)
	ps.shipments.Add(1)
	for some := range slices.Chunk(positions, perGossip) {
		ps.gossip(ctx, gossip{Series: t.settings.Series, Positions: some})
	}
}

// fetchPositions asks the other nodes for the positions of groups. This node may be new, or may
// have been down when they were announced.
func (ps *Positions) fetchPositions(ctx context.Context, t *target, groups []flotilla.GroupID) {
	for some := range slices.Chunk(groups, perGossip) {
		ps.gossip(ctx, gossip{Series: t.settings.Series, Wanted: some})
	}
}

// fetchAllPositions asks the other nodes for the positions of all groups.
func (ps *Positions) fetchAllPositions(ctx context.Context, t *target) {
	var all []flotilla.GroupID
	for g := range ps.host.View().Live() {
		all = append(all, g.ID)
	}
	ps.fetchPositions(ctx, t, all)
}

// gossip sends g to all other nodes that can be reached, and records the positions in their
// replies.
func (ps *Positions) gossip(ctx context.Context, g gossip) {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	others := slices.DeleteFunc(ps.host.Reached(), func(node flotilla.NodeID) bool {
		return node == ps.host.NodeID()
	})
	for a := range gossipService.Each(ctx, ps.host, others, g) {
		if a.Err == nil {
			ps.merge(a.Reply.Series, a.Reply.Positions)
		}
	}
}

// serveGossip answers gossipService. It records the positions in g, and replies with those of the
// groups in g.Wanted. It calls syncSeries first, so that the tracker has the series of the present
// settings.
func (ps *Positions) serveGossip(_ context.Context, _ flotilla.NodeID, g gossip) (gossip, error) {
	reply := gossip{Series: ps.syncSeries()}
	ps.merge(g.Series, g.Positions)
	if len(g.Positions) > 0 {
		ps.shipments.Add(1)
	}

	for _, id := range g.Wanted {
		p, known, _ := ps.position(id)
		if known {
			reply.Positions = append(reply.Positions, p)
		}
		if m := ps.keyspaces.Store().Lookup(id); m != nil && known {
			// m is the local replica of the keyspace. The tracker normally hears of each command as
			// m applies it, and so knows when the group has something to ship. It does not hear of
			// commands that arrived in a Raft snapshot. So if m is ahead of the position, call
			// markPending, which makes the next round of shipping check the group.
			if index, _ := m.Latest(); index > p.Index {
				ps.markPending(id, time.Now().UnixMilli())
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
	cluster, g, err := readPositions(filepath.Join(ps.dir, positionsFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
	// The node has never stored positions.
	case err != nil:
		ps.log.Warn("the file with the backup's positions is not used", "file", positionsFile, "error", err)
	case cluster == ps.cluster():
		// The file proves that this node has taken part in that series before its restart.
		ps.joinedSeries.Store(g.Series, nil)
		ps.merge(g.Series, g.Positions)
	}
}

// readPositions decodes a positionsFile. It returns the positions and the id of their cluster.
func readPositions(path string) (cluster wire.ClusterID, g gossip, _ error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return cluster, g, err
	}
	var file storedPositions
	if err := codec.Unmarshal(b, &file); err != nil {
		return cluster, g, err
	}
	intact := file.Format == 1 && file.CRC == crc32.ChecksumIEEE(file.Gossip)
	if !intact || codec.Unmarshal(file.Gossip, &g) != nil {
		return cluster, g, ErrDamaged
	}
	return file.Cluster, g, nil
}

// positionsFileState describes what was last written to positionsFile, and when.
type positionsFileState struct {
	series  uint64
	version trackerVersion
	at      time.Time
}

// storePositions writes positionsFile if the positions have changed, and returns the file's new
// state. was is the result of the previous call, and the caller sets last in its final call.
//
// A position that has only advanced waits for storeInterval, since an outdated one merely causes
// commands to be shipped twice. A new one does not wait. If all nodes crashed without it, the
// keyspace would begin again with a base, and its last writes before the crash would lie in a gap.
func (ps *Positions) storePositions(was positionsFileState, last bool) positionsFileState {
	now := positionsFileState{series: ps.series.Load(), version: ps.version(), at: time.Now()}
	onlyAdvanced := now.series == was.series && now.version.beginnings == was.version.beginnings
	mayWait := !last && onlyAdvanced && time.Since(was.at) < storeInterval
	if now.version == was.version || mayWait {
		return was
	}
	series, positions := ps.all()
	if len(positions) == 0 {
		return was
	}
	body := codec.Marshal(&gossip{Series: series, Positions: positions})
	b := codec.Marshal(&storedPositions{
		Format:  1,
		Cluster: ps.cluster(),
		Gossip:  body,
		CRC:     crc32.ChecksumIEEE(body),
	})
	// The host reports a failing disk, so the error can be dropped here.
	if fileutil.WriteAtomic(filepath.Join(ps.dir, positionsFile), b) != nil {
		return was
	}
	return now
}
