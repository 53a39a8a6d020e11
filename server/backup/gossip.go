package backup

import (
	"context"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/atomicfile"
	"flotilla/raft/wire"
)

const (
	// gossipService takes a gossip, and answers with one that has the positions which were asked for.
	gossipService = "backup.gossip"
	// gossipPatience is how long a node waits for the others, and perGossip how many groups fit one call.
	gossipPatience = time.Second
	perGossip      = 4096
	// maxStamps bounds the stamps in one answer, and about those in positionsFile.
	maxStamps = 32 << 10
	// positionsFile keeps the positions over a restart of all nodes. Without it, every keyspace would need a new base then.
	positionsFile = "backup-positions"
	// storeEvery is how often that file is written while positions change.
	storeEvery = 30 * time.Second
)

// gossip is a call between two nodes, its answer, and the content of positionsFile.
type gossip struct {
	Series uint64
	Tell   []position
	Ask    []flotilla.GroupID
	// With WantTimes, the answer also has the Timelines of the groups in Ask, as far as maxStamps allows.
	WantTimes bool
	Timelines []timeline
}

// tell records what this node has shipped, and passes it on.
func (s *Shipper) tell(ctx context.Context, t *target, positions []position) {
	s.ledger.merge(t.settings.Series, positions)
	s.shipments.Add(1)
	for some := range slices.Chunk(positions, perGossip) {
		s.gossip(ctx, gossip{Series: t.settings.Series, Tell: some})
	}
}

// ask learns the positions of groups from the other nodes. This one may be new, or have been down when they were told. With wantTimes
// it returns the timelines of their replicas.
func (s *Shipper) ask(ctx context.Context, t *target, groups []flotilla.GroupID, wantTimes bool) map[flotilla.GroupID][]timeline {
	heard := map[flotilla.GroupID][]timeline{}
	for some := range slices.Chunk(groups, perGossip) {
		for _, line := range s.gossip(ctx, gossip{Series: t.settings.Series, Ask: some, WantTimes: wantTimes}) {
			heard[line.Group] = append(heard[line.Group], line)
		}
	}
	return heard
}

func (s *Shipper) gossip(ctx context.Context, g gossip) []timeline {
	ctx, cancel := context.WithTimeout(ctx, gossipPatience)
	defer cancel()
	request, nodes := codec.Marshal(&g), s.host.Reached()
	heard := make([][]timeline, len(nodes))
	var calling sync.WaitGroup
	for i, node := range nodes {
		if node == s.host.NodeID() {
			continue
		}
		calling.Go(func() {
			var answer gossip
			if reply, err := s.host.Call(ctx, node, gossipService, request); err == nil && codec.Unmarshal(reply, &answer) == nil {
				s.ledger.merge(answer.Series, answer.Tell)
				heard[i] = answer.Timelines
			}
		})
	}
	calling.Wait()
	return slices.Concat(heard...)
}

func (s *Shipper) serveGossip(_ context.Context, _ flotilla.NodeID, request []byte) ([]byte, error) {
	var g gossip
	if err := codec.Unmarshal(request, &g); err != nil {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	answer := gossip{Series: s.followSeries()}
	if s.ledger.merge(g.Series, g.Tell); len(g.Tell) > 0 {
		s.shipments.Add(1)
	}
	room := maxStamps
	for _, id := range g.Ask {
		p, known, marks := s.ledger.look(id)
		if known {
			answer.Tell = append(answer.Tell, p)
		}
		if m := s.node.Store().Lookup(id); m != nil && known {
			if index, _ := m.Latest(); index > p.Index { // what a snapshot has brought has opened no backlog
				s.ledger.touch(id, time.Now().UnixMilli())
			}
		}
		if g.WantTimes && len(marks) > 0 && len(marks) <= room {
			room, answer.Timelines = room-len(marks), append(answer.Timelines, timelineOf(id, marks))
		}
	}
	return codec.Marshal(&answer), nil
}

// storedPositions is the content of positionsFile. A position that is too high would leave a hole in the backup, hence the checksum.
type storedPositions struct {
	Format  uint8
	Cluster wire.ClusterID
	Gossip  []byte
	CRC     uint32
}

// loadPositions reads positionsFile. If that fails, the peers know the positions, or else new bases are made.
func (s *Shipper) loadPositions() {
	b, err := os.ReadFile(filepath.Join(s.dir, positionsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	var file storedPositions
	var g gossip
	if err == nil {
		err = codec.Unmarshal(b, &file)
	}
	if err == nil && (file.Format != 1 || file.CRC != crc32.ChecksumIEEE(file.Gossip) || codec.Unmarshal(file.Gossip, &g) != nil) {
		err = ErrDamaged
	}
	if err != nil {
		s.log.Warn("the file with the backup's positions is not used", "file", positionsFile, "error", err)
	} else if file.Cluster == s.cluster() {
		s.ledger.merge(g.Series, g.Tell)
		s.recall(g)
	}
}

// recall gives the commands that were not shipped before a restart their times back.
func (s *Shipper) recall(g gossip) {
	if g.Series != s.series.Load() {
		return
	}
	for _, t := range g.Timelines {
		for _, at := range t.Stamps {
			s.ledger.applied(t.Group, at.Index, 0, at.Time)
		}
	}
}

// stored says what positionsFile has: the ledger's version, and the sum of the last indexes of its timelines.
type stored struct {
	version, reach uint64
	at             time.Time
}

// storePositions writes positionsFile if it is outdated, and returns what it has then. New positions wait for storeEvery unless this is
// the last call. The times of commands that an outage holds back do not wait, because only the replicas know them.
func (s *Shipper) storePositions(was stored, last bool) stored {
	overdue := time.Now().Add(-shipEvery)
	if last {
		overdue = time.Now().Add(time.Second)
	}
	now, timelines := stored{version: s.ledger.version(), at: time.Now()}, s.ledger.overdue(overdue.UnixMilli())
	for _, t := range timelines {
		now.reach += uint64(t.Stamps[len(t.Stamps)-1].Index)
	}
	timesChanged, positionsDue := now.reach != 0 && now.reach != was.reach, last || time.Since(was.at) >= storeEvery
	if !timesChanged && (now.version == was.version || !positionsDue) {
		return was
	}
	series, positions := s.ledger.all()
	if len(positions) == 0 {
		return now
	}
	body := codec.Marshal(&gossip{Series: series, Tell: positions, Timelines: timelines})
	b := codec.Marshal(&storedPositions{1, s.cluster(), body, crc32.ChecksumIEEE(body)})
	if atomicfile.Write(filepath.Join(s.dir, positionsFile), b) != nil { // the host reports a disk that fails
		return was
	}
	return now
}
