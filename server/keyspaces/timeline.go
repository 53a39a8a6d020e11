package keyspaces

import (
	"slices"
	"time"

	"flotilla/internal/tenant/retention"
	"flotilla/mvcc/mvccwire"
)

const (
	// revisionStep is the time between two compactions by the number of revisions, as in etcd.
	revisionStep = 5 * time.Minute
	// revisionGrace delays the first of them. A restore or `flotilla apply` may be about to give the keyspace a setting of its own.
	revisionGrace = 5 * time.Second
	// maxSteps bounds the sightings within one retention, and so the memory of a timeline.
	maxSteps = 100
)

// stepOf returns the time between two compactions of a keyspace that keeps changing. History outlives its retention by that much.
func stepOf(p retention.Policy) time.Duration {
	if p.Age <= 0 {
		return revisionStep
	}
	return max(min(p.Age/10, time.Hour), p.Age/maxSteps, time.Millisecond)
}

// sighting says that a keyspace had reached a revision at some time. Every earlier revision was outdated by then.
type sighting struct {
	at       time.Time
	revision int64
}

// timeline tells the age of one keyspace's history.
type timeline struct {
	// sightings are in the order of time. After note there is at least one, and only the first can be older than the retention.
	sightings []sighting
	// policy is that of the last note, and since is when it was first noted.
	policy retention.Policy
	since  time.Time
	// proposed is the last compaction that this node has got into the log.
	proposed sighting
	// inherited says that the other replicas have been asked for their sightings.
	inherited bool
}

func (t *timeline) newest() sighting {
	if len(t.sightings) == 0 {
		return sighting{}
	}
	return t.sightings[len(t.sightings)-1]
}

// note records that the keyspace is at revision, and forgets the sightings that p no longer needs.
func (t *timeline) note(p retention.Policy, revision int64, now time.Time) {
	if p != t.policy {
		t.policy, t.since, t.proposed = p, now, sighting{}
	}
	for t.newest().revision > revision { // if a disaster has lost these revisions, new writes get their numbers
		t.sightings = t.sightings[:len(t.sightings)-1]
	}
	if last := t.newest(); len(t.sightings) == 0 || last.revision < revision && (p.Age <= 0 || now.Sub(last.at) >= stepOf(p)) {
		t.sightings = append(t.sightings, sighting{now, revision})
	}
	for len(t.sightings) > 1 && now.Sub(t.sightings[1].at) >= p.Age {
		t.sightings = t.sightings[1:]
	}
}

// due returns the revision to compact at, or 0. Call it after note.
func (t *timeline) due(s mvccwire.Summary, now time.Time) int64 {
	p, oldest := t.policy, t.sightings[0]
	revision := min(oldest.revision, s.Revision-p.Revisions)
	recently := now.Sub(t.proposed.at) < stepOf(p)
	switch {
	case now.Sub(oldest.at) < p.Age, revision <= max(s.Compacted, 1), s.Size == s.SizeInUse:
		return 0
	case recently && revision == t.proposed.revision: // the keyspace has refused it
		return 0
	case p.Age <= 0 && (now.Sub(t.since) < revisionGrace || recently && fullnessOf(s) == roomy):
		return 0
	}
	return revision
}

// revisionAge is a sighting as it is stored and sent. An age needs no agreement between clocks, and a delay only understates it.
type revisionAge struct {
	Millis   int64 `max:"millis"`
	Revision int64
}

func (t *timeline) ages(now time.Time) []revisionAge {
	ages := make([]revisionAge, len(t.sightings))
	for i, s := range t.sightings {
		ages[i] = revisionAge{now.Sub(s.at).Milliseconds(), s.revision}
	}
	return ages
}

// adopt adds those of ages, which are oldest first, that are older than all sightings of t.
func (t *timeline) adopt(ages []revisionAge, now time.Time) {
	var older []sighting
	for _, a := range ages {
		s := sighting{now.Add(-time.Duration(a.Millis) * time.Millisecond), a.Revision}
		if len(t.sightings) > 0 {
			if !s.at.Before(t.sightings[0].at) {
				break
			}
			s.revision = min(s.revision, t.sightings[0].revision) // this replica may have been behind
		}
		older = append(older, s)
	}
	t.sightings = slices.Concat(older, t.sightings)
}
