package backup

import (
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

// newLifeAdvice is the advice for a cluster that needs a folder of its own, and may still get nodes that would not ship there.
const newLifeAdvice = "configure another directory or prefix, or run `flotilla cluster upgrade --finalize`, after which the cluster gets a folder of its own"

// backupLocation is the folder that a backup goes to.
type backupLocation struct{ to, endpoint, life string }

func backupLocationOf(b catalog.Backup) backupLocation {
	return backupLocation{b.To, b.Endpoint, b.Life}
}

func newSeries() uint64 { return mathrand.Uint64()>>1 | 1 }

func (s *Shipper) mayBeginLife() bool { return s.host.View().Level() >= level.Numbered }

// chooseFolder chooses the folder of a backup that starts, or moves to another location. That is the last one there that a node remembers
// shipping to, or else that of the cluster's id if no life has had that id, or else a new one.
func (s *Shipper) chooseFolder(ctx context.Context, t *target) error {
	lives, err := findLives(ctx, t.bucket)
	if err != nil {
		return err
	}
	peers, taken := historyService.Gather(ctx, s.host, s.host.Reached(), historyState{}), false
	var own foundLife
	for id, l := range lives {
		taken = taken || l.cluster == s.cluster() && id != l.cluster
		for _, peer := range peers {
			if l.began > own.began && slices.ContainsFunc(l.series, func(series uint64) bool { return slices.Contains(peer.Followed, series) }) {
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
	case err != nil || !has && !taken:
		return err
	case !s.mayBeginLife():
		return fmt.Errorf("%s has a backup under this cluster's id, which may be that of an earlier life: %s", t.settings.To, newLifeAdvice)
	}
	s.moveTo(t, newLife())
	return nil
}

func newLife() (id wire.ClusterID) {
	_, _ = rand.Read(id[:]) // it never fails
	return id
}

func (s *Shipper) moveTo(t *target, life wire.ClusterID) {
	if t.cluster, t.settings.Life = life, life.String(); life == s.cluster() {
		t.settings.Life = ""
	}
}

// register stores the marker object and the entry by which readers find the backup, where they are missing. It reports whether one was.
func (s *Shipper) register(ctx context.Context, t *target) (missing bool, _ error) {
	lives, err := findLives(ctx, t.bucket)
	if err != nil {
		return false, err
	}
	var keys []string
	if !slices.Contains(lives[t.cluster].series, t.settings.Series) {
		keys = append(keys, entry{t.cluster, s.cluster(), t.settings.Series, time.Now().UnixMilli()}.key())
	}
	if !lives[t.cluster].marked {
		keys = append(keys, clustersFolder+t.cluster.String())
	}
	for _, key := range keys {
		err = errors.Join(err, t.bucket.Put(ctx, key, strings.NewReader(s.host.View().Identity.ClusterName)))
	}
	return len(keys) > 0, err
}

// beginLife leaves the folder of t to the other history that was found there, and has the backup continue in a new one.
func (s *Shipper) beginLife(ctx context.Context, t target) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := s.host.Admin().Settings(ctx); err != nil || !s.host.View().Backup().Equal(t.settings) {
		return err
	}
	s.moveTo(&t, newLife())
	t.settings.Series = newSeries()
	if err := s.host.Admin().SetBackup(ctx, t.settings); err != nil {
		return err
	}
	s.log.Warn("the backup goes on as a new life, and the earlier one stays as it is", "life", t.settings.Life)
	_, err := s.register(ctx, &t) // otherwise the audit does it
	return err
}
