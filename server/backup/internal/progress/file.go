package progress

import (
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

const (
	// PositionsFile is the file in which a node stores the positions. Without it, no node would
	// know where to continue after a restart of all nodes, and every keyspace would need a new
	// base.
	PositionsFile = "backup-positions"
	// StoreInterval is how often that file is written while positions advance.
	StoreInterval = 30 * time.Second
)

// storedPositions is the content of PositionsFile. Gossip is an encoded Gossip, and CRC its
// checksum. The checksum matters, because a corrupt position that is too high would leave a hole in
// the backup.
type storedPositions struct {
	Format  uint8
	Cluster wire.ClusterID
	Gossip  []byte
	CRC     uint32
}

// fileState describes what was last written to PositionsFile, and when.
type fileState struct {
	series  uint64
	version trackerVersion
	at      time.Time
}

// loadPositions reads PositionsFile. A failure is only logged: the node then gets the positions
// from its peers, or ships new bases if they do not know them either.
func (ps *Positions) loadPositions() {
	cluster, g, err := ReadPositions(filepath.Join(ps.node.Dir, PositionsFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
	// The node never stored positions.
	case err != nil:
		ps.node.Log.Warn("ignoring the file of backup positions, which cannot be read",
			"file", PositionsFile, "error", err)
	case cluster == ps.node.Cluster():
		// The file proves that this node took part in that series before its restart.
		ps.joined.Store(g.Series, nil)
		ps.Merge(g.Series, g.Positions)
	}
}

// ReadPositions decodes a PositionsFile. It returns the positions and the id of their cluster.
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

// Store writes PositionsFile if the positions changed. Only the loop of the rounds may call it, and
// sets last in its final call.
//
// A position that only advanced waits for StoreInterval, since an outdated one merely causes
// commands to be shipped twice. A group's first position is written at once. If all nodes crashed
// without it, the keyspace would begin again with a base, and its last writes before the crash
// would fall into a gap.
func (ps *Positions) Store(last bool) {
	was := ps.file
	now := fileState{series: ps.series.Load(), version: ps.version(), at: time.Now()}
	onlyAdvanced := now.series == was.series && now.version.beginnings == was.version.beginnings
	mayWait := !last && onlyAdvanced && time.Since(was.at) < StoreInterval
	if now.version == was.version || mayWait {
		return
	}
	series, positions := ps.All()
	if len(positions) == 0 {
		return
	}
	body := local.Codec.Marshal(&Gossip{Series: series, Positions: positions})
	b := local.Codec.Marshal(&storedPositions{
		Format:  1,
		Cluster: ps.node.Cluster(),
		Gossip:  body,
		CRC:     crc32.ChecksumIEEE(body),
	})
	// The host reports a failing disk, so the error can be dropped here.
	if fileutil.WriteAtomic(filepath.Join(ps.node.Dir, PositionsFile), b) == nil {
		ps.file = now
	}
}
