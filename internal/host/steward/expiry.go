package steward

import (
	"context"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

const (
	// replacedTTL is how long an old keyspace is kept after a restore has given its name to a
	// new one.
	replacedTTL = 24 * time.Hour
	// expireInterval is how often the leader of group 0 looks for keyspaces whose time to be kept
	// is over.
	expireInterval = time.Minute
)

// Clock is a node's time for whatever is destroyed once it is old enough. It is exported for
// flotilla's own packages.
type Clock interface {
	// Now reads the wall clock.
	Now() time.Time
	// Date is Now, but tells the other nodes of the clock. Every deadline must come from here.
	Date(ctx context.Context) time.Time
	// Slowest returns the time by which something expires that is to be kept for period. It lags
	// behind Now if a clock was slower within that period. It may ask the other nodes.
	Slowest(ctx context.Context, period time.Duration) time.Time
}

// wallClock is the Clock of a steward whose Config has none. It trusts the wall clock.
type wallClock struct{}

func (wallClock) Now() time.Time                                   { return time.Now() }
func (wallClock) Date(context.Context) time.Time                   { return time.Now() }
func (wallClock) Slowest(context.Context, time.Duration) time.Time { return time.Now() }

// Clock returns the node's Clock. It is exported for package server/backup.
func (a *Admin) Clock() Clock { return a.s.clock() }

func (s *Steward) clock() Clock {
	if s.cfg.Clock == nil {
		return wallClock{}
	}
	return s.cfg.Clock
}

// replacedUntil returns the catalog.Group.Until of a keyspace that gets a temporary name now.
func (s *Steward) replacedUntil(ctx context.Context) int64 {
	return s.clock().Date(ctx).Add(replacedTTL).Unix()
}

// expireLoop deletes the keyspaces whose catalog.Group.Until has passed, while this node leads
// group 0. A group is normally closed by a last log entry before it is deleted. These need none,
// because they are suspended.
func (s *Steward) expireLoop(ctx context.Context) {
	for {
		// Every node reads its clock, since the leader asks all for the clocks that they have seen.
		now := s.clock().Now()
		meta, _ := s.cfg.Engine.Replica(wire.MetadataGroup)
		if meta.Leads && !s.belowFloor() && len(dueDiscards(s.cfg.Meta.View(), now)) > 0 {
			s.discardExpired(ctx)
		}
		if syncutil.Sleep(ctx, expireInterval) != nil {
			return
		}
	}
}

// discardExpired deletes the keyspaces whose time is over by the slowest clock, unless they may
// have writes that exist nowhere else.
func (s *Steward) discardExpired(ctx context.Context) {
	// Take the catalog first, so that the clocks which have set its deadlines are among those seen.
	view := s.cfg.Meta.View()
	for _, c := range dueDiscards(view, s.clock().Slowest(ctx, replacedTTL)) {
		bounded, cancel := context.WithTimeout(ctx, taskTimeout)
		if !s.mayHaveLaterWrites(bounded, c) {
			s.discardIfBackedUp(bounded, c)
		}
		cancel()
	}
}

// discardIfBackedUp proposes c, unless the backup may lack the keyspace's changes. After an
// error, the next round tries again.
func (s *Steward) discardIfBackedUp(ctx context.Context, c catalog.Discard) {
	// The successor of an unfinished restore has no writes of its own.
	if s.cfg.Meta.View().StageOf(c.ID) != stage.Building && s.backupLag(ctx, c.ID).mayLack() {
		return
	}
	_, _ = s.propose(ctx, c)
}

// mayHaveLaterWrites reports whether c would delete a replaced keyspace that is not known to have
// retired, that is, to have stopped taking writes. Its majority may have been partitioned during
// the restore, and have acknowledged writes that exist nowhere else. Only an operator deletes such
// a keyspace.
func (s *Steward) mayHaveLaterWrites(ctx context.Context, c catalog.Discard) bool {
	return s.cfg.Meta.View().StageOf(c.ID) != stage.Building && !s.isRetired(ctx, c.ID)
}

// isRetired reports whether the keyspace id confirms that it takes no more writes.
func (s *Steward) isRetired(ctx context.Context, id wire.GroupID) bool {
	return s.restorer != nil && s.restorer.Retired(ctx, id)
}

// dueDiscards returns the commands that delete the keyspaces whose catalog.Group.Until has passed.
// A deleted keyspace that awaits the backup is not among them, because no time ends that wait.
func dueDiscards(v *catalog.View, now time.Time) (due []catalog.Discard) {
	for g := range v.Live() {
		if at := g.Stage(); (at == stage.Building || at == stage.Replaced) && g.Until < now.Unix() {
			due = append(due, catalog.Discard{ID: g.ID, Name: g.Name})
		}
	}
	return due
}
