// Package scrub periodically rereads a node's log, catalog, snapshots and keyspace files, to find
// damage before the data is needed. It reads the disk, and not only the page cache.
//
// One such round is called a pass. A pass reads slowly, and pauses while commits wait for the disk.
// In the log and in snapshots, only wrong bytes count as damage. A read error is not taken for
// damage, but makes the pass fail. The Scrubber reports damage through the callbacks in Config,
// which take a replica out of service or replace a snapshot.
//
//	s := scrub.New(scrub.Config{
//		Interval:  time.Hour,
//		Log:       store,
//		Snapshots: snapshots,
//		Damaged:   quarantine,
//		Remake:    remake,
//	})
//	s.Run(ctx)
package scrub

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/throttle"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// rate is the reading speed in bytes per second. It is a few percent of what a slow disk can do,
// and is enough to read 100 GiB in four hours.
const rate = 8 << 20

// Config has the stores that a Scrubber reads, and the callbacks that handle damage.
type Config struct {
	// Interval is the wait before each pass. Zero or less turns scrubbing off.
	Interval  time.Duration
	Log       *logstore.Store
	Snapshots *snapshotstream.Store
	// Keyspaces reads the files of keyspaces, and handles any damage itself. It returns how many
	// bytes it has read, and how many files were damaged. It must call wait with the size of each
	// read, and wait blocks as needed to limit the speed. Keyspaces may be nil.
	Keyspaces func(wait func(bytes int) error) (bytes int64, damaged int, err error)
	// Catalog reads the catalog's file, and repairs it if it is damaged. wait is as for Keyspaces.
	// It may be nil.
	Catalog func(wait func(bytes int) error) (repaired bool, err error)
	// Busy reports whether more urgent work is waiting for the disk.
	Busy func() bool
	// Damaged is called for a replica whose log has lost data. It must take the replica out of
	// service.
	Damaged func(wire.GroupID, error)
	// Remake replaces a snapshot that was set aside as damaged, by taking a new one.
	Remake func(context.Context, wire.GroupID) error
	// Events receives each Event. It must not block.
	Events func(Event)
}

// Event is one of the types below.
type Event any

// Passed reports that a pass has finished. Bytes and Snapshots say how much it has read.
type Passed struct {
	Bytes     int64
	Snapshots int
	// Damaged is the number of damaged logs, catalogs, snapshots and keyspace files.
	Damaged int
	Took    time.Duration
}

// LogDamaged reports that the log of a replica has lost data, and that the replica was taken out of
// service.
type LogDamaged struct {
	Group wire.GroupID
	Err   error
}

// LogRenewed reports damage in the log file that is being written. Nothing is lost, because the
// damaged parts are also in memory. The store starts a new file.
type LogRenewed struct{}

// FileMended reports that a file of the log or the catalog was damaged on the disk, and has been
// repaired. The correct bytes were still in memory, so nothing is lost.
type FileMended struct{ File string }

// SnapshotDamaged reports a damaged snapshot, which was taken out of use. Err describes the damage.
// Remade is the error of Config.Remake, so it is nil if a new snapshot was made.
type SnapshotDamaged struct {
	Group  wire.GroupID
	Index  wire.Index
	Err    error
	Remade error
}

// PassFailed reports that a pass could not read everything.
type PassFailed struct{ Err error }

// Stats has the totals since the Scrubber was created. Passes counts the passes that have
// succeeded, and Failed the others.
type Stats struct {
	Passes, Failed   uint64
	Bytes            uint64
	DamagedLogs      uint64
	DamagedSnapshots uint64
	DamagedKeyspaces uint64
	DamagedCatalogs  uint64
	// Last is when the last successful pass finished. It is zero if there has been none.
	Last time.Time
}

// Scrubber runs passes. Only one Run or Pass may be active at a time; Stats may be called
// concurrently.
type Scrubber struct {
	cfg   Config
	pacer *throttle.Pacer

	// These are the counters of Stats. last is Stats.Last in Unix nanoseconds.
	passes, failed, bytes, logs, snapshots, keyspaces, catalogs atomic.Uint64
	last                                                        atomic.Int64
}

// New returns a Scrubber. It does nothing until Run or Pass is called.
func New(cfg Config) *Scrubber {
	return &Scrubber{cfg: cfg, pacer: throttle.New(rate, cfg.Busy)}
}

// Run makes passes until ctx ends.
func (s *Scrubber) Run(ctx context.Context) {
	if s.cfg.Interval <= 0 {
		return
	}
	for syncutil.Sleep(ctx, s.cfg.Interval) == nil {
		s.Pass(ctx)
	}
}

// Pass reads everything once.
func (s *Scrubber) Pass(ctx context.Context) {
	began := time.Now()
	log, err := s.cfg.Log.Scrub(ctx, s.pacer.Wait)
	for _, g := range slices.Sorted(maps.Keys(log.Damaged)) {
		s.logs.Add(1)
		s.cfg.Damaged(g, log.Damaged[g])
		s.cfg.Events(LogDamaged{Group: g, Err: log.Damaged[g]})
	}
	if log.Renewed {
		s.cfg.Events(LogRenewed{})
	}

	// These log files were damaged on the disk, and were rewritten from the page cache.
	for _, path := range log.Refreshed {
		s.logs.Add(1)
		s.cfg.Events(FileMended{File: path})
	}

	damagedCatalogs, catalogErr := s.scrubCatalog(ctx)
	snaps, snapshotErr := s.cfg.Snapshots.Scrub(ctx, s.pacer.Wait)
	for _, d := range snaps.Damaged {
		s.snapshots.Add(1)
		s.cfg.Events(SnapshotDamaged{
			Group:  d.Header.Group,
			Index:  d.Header.Index,
			Err:    d.Err,
			Remade: s.cfg.Remake(ctx, d.Header.Group),
		})
	}

	bytes, damagedKeyspaces, keyspaceErr := s.scrubKeyspaces(ctx)
	bytes += log.Bytes + snaps.Bytes
	s.bytes.Add(uint64(bytes))
	if err := errors.Join(err, catalogErr, snapshotErr, keyspaceErr); err != nil {
		if ctx.Err() == nil {
			s.failed.Add(1)
			s.cfg.Events(PassFailed{err})
		}
		return
	}

	s.passes.Add(1)
	s.last.Store(time.Now().UnixNano())
	s.cfg.Events(Passed{
		Bytes: bytes, Snapshots: snaps.Snapshots, Took: time.Since(began),
		Damaged: len(log.Damaged) + len(log.Refreshed) + damagedCatalogs + len(snaps.Damaged) + damagedKeyspaces,
	})
}

func (s *Scrubber) scrubCatalog(ctx context.Context) (damaged int, _ error) {
	if s.cfg.Catalog == nil {
		return 0, nil
	}
	repaired, err := s.cfg.Catalog(func(n int) error { return s.pacer.Wait(ctx, n) })
	if !repaired {
		return 0, err
	}
	s.catalogs.Add(1)
	s.cfg.Events(FileMended{File: "the catalog"})
	return 1, err
}

// scrubKeyspaces reads the files of keyspaces. It comes last in a pass, because a damaged file is
// rebuilt from a snapshot, so damaged snapshots must be replaced first.
func (s *Scrubber) scrubKeyspaces(ctx context.Context) (bytes int64, damaged int, err error) {
	if s.cfg.Keyspaces == nil {
		return 0, 0, nil
	}
	bytes, damaged, err = s.cfg.Keyspaces(func(n int) error { return s.pacer.Wait(ctx, n) })
	s.keyspaces.Add(uint64(damaged))
	return bytes, damaged, err
}

// Stats returns the present counts.
func (s *Scrubber) Stats() Stats {
	st := Stats{
		Passes:           s.passes.Load(),
		Failed:           s.failed.Load(),
		Bytes:            s.bytes.Load(),
		DamagedLogs:      s.logs.Load(),
		DamagedSnapshots: s.snapshots.Load(),
		DamagedKeyspaces: s.keyspaces.Load(),
		DamagedCatalogs:  s.catalogs.Load(),
	}
	if at := s.last.Load(); at != 0 {
		st.Last = time.Unix(0, at)
	}
	return st
}
