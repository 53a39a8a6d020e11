package backup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// A move of the backup is no decision about what the former place has. That may be writes which
// the cluster is known to lack, or writes that it has lost unnoticed while the place was down. So
// the leader of group 0 visits each former place once (DESIGN.md#writes-left-behind):
//
//  1. It compares the lives there with the cluster, including the one that the backup has left, and
//     adds the result to the present record (see lacking.go).
//  2. It leaves a note of where the backup has gone (see movednote.go).
//
// A backup is often moved because its place is gone, so a visit that fails is no finding. It is
// repeated, at longer and longer intervals, for the retention period.

// visitFormerPlaces makes the visits that are due, until the Shipper stops. It holds no lock while
// it reads a former place, which may hang.
func (s *Shipper) visitFormerPlaces() {
	lastTry := map[uint64]time.Time{}
	for syncutil.Sleep(s.ctx, shipInterval) == nil {
		places := placesOf(s.host.View())
		present := places[len(places)-1]
		// The newest come first, because their records know which of the older ones are done.
		for i, former := range slices.Backward(places[:len(places)-1]) {
			record := s.lacking.shown.Load() // It is nil unless this node leads group 0.
			if record == nil || s.lacking.shownFor.Load() != backupLocationOf(present) {
				break
			}
			v := record.visitOf(former.Series)
			// A later stay at the same place has compared the lives of this one.
			hasReturned := slices.ContainsFunc(places[i+1:], func(b catalog.Backup) bool {
				return isAt(b, former.To, former.Endpoint)
			})
			if v.Ended || hasReturned || !isVisitDue(v, lastTry[v.Series]) {
				continue
			}
			s.visitFormerPlace(v, former, places[i+1], present)
			lastTry[v.Series] = time.Now()
		}
	}
}

func isVisitDue(v records.Visit, lastTry time.Time) bool {
	pause := leftBehindInterval
	if v.FailingSince != 0 {
		pause = pauseAfter(time.Since(timeAt(v.FailingSince)))
	}
	return time.Since(lastTry) >= pause
}

// visitFormerPlace does what v has left to do at the place former, which the backup has left for
// next. It stores the result in the record of the present place.
func (s *Shipper) visitFormerPlace(v records.Visit, former, next, present catalog.Backup) {
	ctx, cancel := s.whileFollowed(s.ctx, present)
	defer cancel()
	// The function may outlast readLives, so it hands its result over through a channel.
	compared := make(chan lackingRecord, 1)
	isCompared := v.Compared
	err := s.readLives(ctx, former, reachTimeout, func(ctx context.Context, t *target, found map[wire.ClusterID]foundLife) error {
		if !isCompared {
			record, err := s.compareFormerPlace(ctx, t, found[t.lifeID])
			if err != nil {
				return err
			}
			compared <- record
		}
		return s.leaveNote(ctx, t, next)
	})
	if ctx.Err() != nil {
		return
	}

	// A later try would write to another cluster's folder if that cluster happened to be down.
	if errors.Is(err, errOtherCluster) {
		err = nil
	}
	v.Ended = err == nil
	if err != nil && v.FailingSince == 0 {
		v.FailingSince = time.Now().UnixMilli()
		s.log.Warn("the backup's former location cannot be used, and is tried again later", "error", err)
	} else if err != nil {
		keep := max(time.Duration(present.KeepSeconds)*time.Second, DefaultKeep)
		v.Ended = time.Since(timeAt(v.FailingSince)) > keep
	}

	unlock, err := s.lacking.lock(ctx)
	if err != nil {
		return
	}
	defer unlock()
	if !s.leads(wire.MetadataGroup) {
		return
	}
	s.runReview(ctx, present, func(record *lackingRecord) (mustBeStored bool) {
		if len(compared) > 0 {
			record.takeOver(<-compared, former)
			v.Compared = true
		}
		record.setVisit(v)
		return false
	})
}

// compareFormerPlace returns the record of the former place t, with the entries of the life left,
// which is the cluster's last there.
func (s *Shipper) compareFormerPlace(ctx context.Context, t *target, left foundLife) (lackingRecord, error) {
	_, record, err := s.loadLacking(ctx, t)
	if err != nil {
		return record, err
	}
	left.id = t.lifeID // The place may have lost the objects that announce the life.
	entries, err := s.listEnds(ctx, t, left)
	if err != nil {
		return record, err
	}
	record.add(entries...)
	err = s.judgeUndecided(ctx, t, &record)
	return record, err
}

// knowsAllPlaces reports whether view has all places that the backup has left. Only a cluster that
// was founded at level 8 or later has a mark, and has always remembered them.
func knowsAllPlaces(view *catalog.View) bool {
	return view.Founded() > wire.FoundingUnmarked && len(view.FormerBackups()) < catalog.MaxFormerBackups
}

// handleShowLeftLives leaves out the places from which another cluster keeps this one out. The
// answer leads to purges, and what a clone has deleted may be in use at its original.
func (s *Shipper) handleShowLeftLives(ctx context.Context, _ ops.None) (left ops.LeftLives, _ error) {
	view := s.host.View()
	present := view.Backup()
	left.KnowsAllPlaces = knowsAllPlaces(view)
	for _, f := range view.FormerBackups() {
		if s.isExcluded(catalog.Backup{To: f.To, Endpoint: f.Endpoint}) {
			left.KnowsAllPlaces = false
			continue
		}
		life := ops.LeftLife{
			Place: ops.FormerPlace{Place: f.To, Endpoint: f.Endpoint},
			Life:  cmp.Or(f.Life, s.cluster().String()),
		}
		if !isAt(present, f.To, f.Endpoint) && !slices.Contains(left.Lives, life) {
			left.Lives = append(left.Lives, life)
		}
	}

	earlier, err := s.earlierLives(ctx, present)
	for _, id := range earlier {
		place := ops.FormerPlace{Place: present.To, Endpoint: present.Endpoint}
		left.Lives = append(left.Lives, ops.LeftLife{Place: place, Life: id.String(), AtPresentPlace: true})
	}
	left.HasListed = err == nil
	return left, nil
}

// earlierLives returns the predecessors of the present life at its place. A deletion waits for it,
// so it gives up soon.
func (s *Shipper) earlierLives(ctx context.Context, present catalog.Backup) ([]wire.ClusterID, error) {
	if present.IsZero() {
		return nil, nil
	} else if s.isExcluded(present) {
		return nil, errOtherCluster
	}
	ctx, cancel := context.WithTimeout(ctx, 2*shipNowTimeout)
	defer cancel()
	t, err := s.open(present)
	if err != nil {
		return nil, err
	}
	defer t.close()

	all, err := findLives(ctx, t.bucket)
	if err != nil || len(all) < 2 {
		return nil, err
	}
	own, isRegistered := all[t.lifeID]
	if !isRegistered {
		return nil, errors.New("the current timeline is not registered yet")
	}
	lives, err := lineage(ctx, t.bucket, all, own, own.name(ctx, t.bucket), 0)
	if err != nil {
		return nil, err
	}
	return lives[1:], nil
}
