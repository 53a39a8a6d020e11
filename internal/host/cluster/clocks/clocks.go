// Package clocks gives a node the time by which things expire, so that a wrong wall clock destroys
// nothing early (server/keyspaces/DESIGN.md#deletion-and-expiry).
//
// Each time that the wall clock is stepped, the node in effect gets another clock. It remembers the
// former one, and lets that run on by the monotonic clock, which cannot be stepped. It does the
// same with the clocks of its peers. Something that is to be kept for a period then expires by the
// slowest clock that was seen within that period, since any of those may have dated it.
//
// For example, history is kept for a week, and the clock jumps ahead by a year on Monday. Until
// next Monday, the history expires by the former clock. By then, all that this clock has dated is
// really a week old.
//
// Remembered clocks stand still while the node is down, because it cannot tell a long downtime from
// a wrong clock at its start. So things may be kept longer, by at most one period.
package clocks

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/internal/sys/fileutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

const (
	// File is the name of the file that keeps the remembered clocks over a restart.
	File = "clocks"
	// The file is written at the first reading, and then at intervals that double from
	// minSaveInterval to maxSaveInterval. The time since the last save counts as downtime, so even
	// a node that never runs for long must save some of it.
	minSaveInterval = time.Minute
	maxSaveInterval = time.Hour
	// savedStep is the step of the wall clock from which the file is written at once.
	savedStep = 10 * time.Second
	// askTimeout is how long a node waits for the answers of its peers.
	askTimeout = time.Second
)

var (
	codec = record.Codec{}
	// With askService a node asks a peer for the clocks that it has seen, and with tellService it
	// passes on its own.
	askService  = peerrpc.NewService("flotilla.clocks", peerrpc.Empty, peerrpc.Record[readings](&codec))
	tellService = peerrpc.NewService("flotilla.clocks.tell", peerrpc.Record[readings](&codec), peerrpc.Empty)
	// With nowService it asks for the present clock alone.
	nowService = peerrpc.NewService("flotilla.clocks.now", peerrpc.Empty, peerrpc.Record[present](&codec))
)

// present is a reading of a wall clock.
type present struct{ UnixMilli int64 }

// Config is what a Memory needs of its node. All fields are required.
type Config struct {
	// Dir is the data directory, and Level returns the cluster's upgrade level.
	Dir   string
	Level func() level.Level
	// Wall reads the wall clock.
	Wall func() time.Time
	// Peers calls the other nodes, and Reached lists those that are connected.
	Peers   peerrpc.Caller
	Reached func() []wire.NodeID
}

// Memory has the clocks that one node has seen. Its methods are safe for concurrent use.
type Memory struct {
	cfg   Config
	began time.Time

	mu   sync.Mutex
	seen sightings

	// saving guards the following fields, and is held while the file is written. saved is the wall
	// clock as it was seen at the last save, and saveInterval is 0 before the first.
	saving       sync.Mutex
	saved        sighting
	saveInterval time.Duration
}

// Load returns a Memory with the clocks that are stored in cfg.Dir. A file that is missing or
// malformed counts as empty. Load writes nothing.
func Load(cfg Config) *Memory {
	m := &Memory{cfg: cfg, began: time.Now()}
	var stored readings
	b, err := os.ReadFile(filepath.Join(cfg.Dir, File))
	if err == nil && codec.Unmarshal(b, &stored) == nil && stored.Format == 1 {
		m.seen.merge(stored, 0)
	}
	m.observe()
	return m
}

// Serve registers the handlers with which this node exchanges clocks with its peers.
func (m *Memory) Serve(at peerrpc.Server) {
	nowService.Serve(at, func(context.Context, wire.NodeID, peerrpc.None) (present, error) {
		return present{m.cfg.Wall().UnixMilli()}, nil
	})
	tellService.Serve(at, func(_ context.Context, _ wire.NodeID, theirs readings) (peerrpc.None, error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.seen.merge(theirs, m.uptime())
		return peerrpc.None{}, nil
	})
	askService.Serve(at, func(context.Context, wire.NodeID, peerrpc.None) (readings, error) {
		m.observe()
		return m.readings(1), nil
	})
}

// Now reads the wall clock, and remembers it. Call it regularly, so that a step is noticed. It may
// write the file.
func (m *Memory) Now() time.Time {
	now, seen := m.observe()
	m.saveIfDue(seen)
	return now
}

// Date is Now for a deadline. It first tells the reachable peers of this node's clock, because the
// one that judges the deadline may no longer be able to ask.
func (m *Memory) Date(ctx context.Context) time.Time {
	now := m.Now()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	tellService.Gather(ctx, m.cfg.Peers, m.cfg.Reached(), m.readings(1))
	return now
}

// Slowest returns the time by which something expires that is to be kept for period. That is the
// time of the slowest clock that this node or a reachable peer has seen within the last period.
func (m *Memory) Slowest(ctx context.Context, period time.Duration) time.Time {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	answers := askService.Gather(ctx, m.cfg.Peers, m.cfg.Reached(), peerrpc.None{})
	m.observe()

	m.mu.Lock()
	defer m.mu.Unlock()
	uptime := m.uptime()
	for _, theirs := range answers {
		m.seen.merge(theirs, uptime)
	}
	return time.UnixMilli(m.seen.slowest(uptime, period.Milliseconds()))
}

// OfPeers returns the wall clocks of the peers that answer.
func (m *Memory) OfPeers(ctx context.Context) map[wire.NodeID]time.Time {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	all := map[wire.NodeID]time.Time{}
	for id, theirs := range nowService.Gather(ctx, m.cfg.Peers, m.cfg.Reached(), peerrpc.None{}) {
		all[id] = time.UnixMilli(theirs.UnixMilli)
	}
	return all
}

// uptime returns the milliseconds since Load, by the monotonic clock.
func (m *Memory) uptime() int64 { return time.Since(m.began).Milliseconds() }

// observe reads the wall clock, and adds it to the clocks that were seen.
func (m *Memory) observe() (time.Time, sighting) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now, uptime := m.cfg.Wall(), m.uptime()
	seen := sighting{offset: now.UnixMilli() - uptime, at: uptime}
	m.seen.add(seen)
	return now, seen
}

func (m *Memory) readings(format uint64) readings {
	m.mu.Lock()
	defer m.mu.Unlock()
	return readings{Format: format, Of: m.seen.read(m.uptime())}
}

// saveIfDue writes the file if it is time to, or if the wall clock has been stepped since the last
// save. now is the latest sighting of that clock.
func (m *Memory) saveIfDue(now sighting) {
	format := m.cfg.Level().Format(File)
	if format == 0 || !m.saving.TryLock() {
		return
	}
	defer m.saving.Unlock()

	elapsed := time.Duration(now.at-m.saved.at) * time.Millisecond
	step := max(now.offset-m.saved.offset, m.saved.offset-now.offset)
	if elapsed < m.saveInterval && step < savedStep.Milliseconds() {
		return
	}
	// An outdated file only keeps things longer, and the host reports a failing disk. So the error
	// can be dropped.
	_ = fileutil.WriteAtomic(filepath.Join(m.cfg.Dir, File), codec.Marshal(new(m.readings(format))))
	m.saved = now
	m.saveInterval = min(max(2*m.saveInterval, minSaveInterval), maxSaveInterval)
}
