package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// newIncarnationAdvice is the advice for a cluster that needs a folder of its own, and may still
// get nodes that would not ship there.
const newIncarnationAdvice = "configure another directory or prefix, or run `flotilla cluster upgrade --finalize`, after which the cluster gets a folder of its own"

// backupLocation is the folder that a backup goes to.
type backupLocation struct{ to, endpoint, incarnation string }

func backupLocationOf(b catalog.Backup) backupLocation {
	return backupLocation{b.To, b.Endpoint, b.Life}
}

func newSeries() uint64 { return mathrand.Uint64()>>1 | 1 }

func (s *Shipper) mayBeginIncarnation() bool { return s.host.View().Level() >= level.Numbered }

// chooseFolder chooses the folder of a backup that starts, or moves to another location. That is
// the last one there that a node remembers shipping to, or else that of the cluster's id if no
// incarnation has had that id, or else a new one.
func (s *Shipper) chooseFolder(ctx context.Context, t *target) error {
	incarnations, err := findIncarnations(ctx, t.bucket)
	if err != nil {
		return err
	}

	peers := historyService.Gather(ctx, s.host, s.host.Reached(), historyState{})
	idInUse := false
	var own foundIncarnation
	for id, l := range incarnations {
		idInUse = idInUse || l.cluster == s.cluster() && id != l.cluster
		for _, peer := range peers {
			if l.began > own.began &&
				slices.ContainsFunc(l.series, func(series uint64) bool {
					return slices.Contains(peer.Followed, series)
				}) {
				own = l
			}
		}
	}

	if own.began != 0 {
		s.moveTo(t, own.id)
		return nil
	}

	has, err := hasHistory(ctx, t.bucket, s.cluster())
	switch {
	case err != nil || !has && !idInUse:
		return err
	case !s.mayBeginIncarnation():
		return fmt.Errorf("%s has a backup under this cluster's id, which may be from before a restore or a recovery: %s",
			t.settings.To, newIncarnationAdvice)
	}
	s.moveTo(t, newIncarnationID())
	return nil
}

func newIncarnationID() (id wire.ClusterID) {
	_, _ = rand.Read(id[:]) // it never fails
	return id
}

// The id of a life that a recovery begins says which lives came before it. It ends like theirs, and
// the byte before that end counts the lives. So the link is stored with the id itself, also while
// the bucket is down, and at a level that has no field for it.
const generationByte = 7

// nextIncarnationID returns the id of a life that follows another.
func nextIncarnationID(earlier wire.ClusterID) wire.ClusterID {
	id := earlier
	_, _ = rand.Read(id[:generationByte]) // it never fails
	id[generationByte]++
	return id
}

// earlierLives returns those of the lives that have led to one by recoveries, newest first.
func earlierLives(found map[wire.ClusterID]foundIncarnation, of wire.ClusterID) (ids []wire.ClusterID) {
	distance := func(id wire.ClusterID) int8 {
		return int8(of[generationByte] - id[generationByte])
	}
	for id := range found {
		if bytes.Equal(id[generationByte+1:], of[generationByte+1:]) && distance(id) > 0 {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b wire.ClusterID) int {
		return cmp.Or(cmp.Compare(distance(a), distance(b)), cmp.Compare(found[a].began, found[b].began))
	})
	return ids
}

func (s *Shipper) moveTo(t *target, incarnation wire.ClusterID) {
	t.cluster, t.settings.Life = incarnation, incarnation.String()
	if incarnation == s.cluster() {
		t.settings.Life = ""
	}
}

// register stores the marker object and the entry by which readers find the backup, where they are
// missing. It reports whether one was.
func (s *Shipper) register(ctx context.Context, t *target) (missing bool, _ error) {
	incarnations, err := findIncarnations(ctx, t.bucket)
	if err != nil {
		return false, err
	}
	var keys []string
	if !slices.Contains(incarnations[t.cluster].series, t.settings.Series) {
		keys = append(keys, seriesEntry{t.cluster, s.cluster(), t.settings.Series, time.Now().UnixMilli()}.key())
	}
	if !incarnations[t.cluster].hasMarker {
		keys = append(keys, clustersFolder+t.cluster.String())
	}
	for _, key := range keys {
		err = errors.Join(err, t.bucket.Put(ctx, key, strings.NewReader(s.host.View().Identity.ClusterName)))
	}
	return len(keys) > 0, err
}

// registerFirst registers a later life before anything is shipped there, because the bucket may
// have been down when it began. Without its entry, readers would take the life before it for the
// latest. An entry that is lost afterwards is left for the audit to notice.
func (s *Shipper) registerFirst(ctx context.Context, t *target) (err error) {
	if t.registered || t.settings.Life == "" {
		return nil
	}
	if _, shipped := s.tracker.all(); len(shipped) == 0 {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		_, err = s.register(ctx, t)
	}
	t.registered = err == nil
	return err
}

// beginIncarnation leaves the folder of t to the other history that was found there, and has the
// backup continue in a new one.
func (s *Shipper) beginIncarnation(ctx context.Context, t target, next wire.ClusterID) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := s.host.Admin().Settings(ctx); err != nil || !s.host.View().Backup().Equal(t.settings) {
		return err
	}

	left := t.cluster
	s.moveTo(&t, next)
	t.settings.Series = newSeries()
	if err := s.host.Admin().SetBackup(ctx, t.settings); err != nil {
		return err
	}

	s.log.Warn("the backup starts a new history, and keeps the earlier one", "life", t.settings.Life)
	_, err := s.register(ctx, &t) // otherwise registerFirst does it
	if r := s.host.View().Recovery(); err == nil && r.Epoch != 0 {
		err = t.bucket.Put(
			ctx,
			fmt.Sprint(recoveriesFolder(left), leftPrefix, uint64(r.Epoch)),
			strings.NewReader(formatTime(time.Now().UnixMilli())),
		)
	}
	return err
}
