package keyspaces

import (
	"slices"
	"time"

	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/format/mvccwire"
)

const (
	// revisionStep is the time between two compactions if the retention, which says how much
	// history to keep, is only a number of revisions. etcd uses the same interval.
	revisionStep = 5 * time.Minute
	// revisionGrace delays the first compaction under such a retention. A restore or `flotilla
	// apply` may be about to give the keyspace a different retention of its own.
	revisionGrace = 5 * time.Second
	// maxSteps is the largest number of samples within the age of a retention. It bounds the memory
	// of a timeline.
	maxSteps = 100
)

// stepOf returns the step of a retention, which is the time between two compactions of a keyspace
// that keeps changing. History outlives its retention by up to one step.
func stepOf(p retention.Policy) time.Duration {
	if p.Age <= 0 {
		return revisionStep
	}
	// The step is a tenth of the age, and at most an hour. But it grows again for long ages, so
	// that there are at most maxSteps. Ages of 1 hour, 1 day and 200 hours give 6 minutes, 1 hour
	// and 2 hours.
	return max(min(p.Age/10, time.Hour), p.Age/maxSteps, time.Millisecond)
}

// revisionSample says that a keyspace had reached a revision at some time. So no earlier revision
// has been the current one since that time.
type revisionSample struct {
	at       time.Time
	revision int64
}

// revisionClock tracks the age of one keyspace's history, for automatic compaction.
//
// The retention (retention.Policy) says what to keep: every revision that was current within the
// last Age, or a number of Revisions before the current one, or both. An Age of 0 means that only
// the number counts.
//
// Revisions carry no time, so the timeline samples the current revision now and then (record). Once
// a sample is as old as Age, the history before its revision may be compacted (due). For example,
// with an Age of one hour, a sample is taken every 6 minutes. If the sample of 10:00 has revision
// 500, then the keyspace is compacted at revision 500 at 11:00.
//
// Samples can also be stored, or sent to another replica. ages encodes them for that, and
// mergeOlder takes them in.
type revisionClock struct {
	// samples are in the order of time. After record there is at least one, and only the first can
	// be older than the retention.
	samples []revisionSample
	// policy is the retention at the last call of record, and policySince is when that policy was
	// first seen.
	policy      retention.Policy
	policySince time.Time
	// proposed has the revision and the time of the last compaction that this node has proposed
	// successfully.
	proposed revisionSample
	// peersAsked says that the other replicas have been asked for their samples.
	peersAsked bool
}

func (t *revisionClock) newest() revisionSample {
	if len(t.samples) == 0 {
		return revisionSample{}
	}
	return t.samples[len(t.samples)-1]
}

// record notes that the keyspace is at revision, and forgets the samples that p does not need. It
// adds a sample only if there is none yet, or if the revision has risen and a step has passed since
// the last sample.
func (t *revisionClock) record(p retention.Policy, revision int64, now time.Time) {
	if p != t.policy {
		t.policy, t.policySince, t.proposed = p, now, revisionSample{}
	}
	// A recovery from a disaster can set the keyspace back to an earlier revision. Drop the samples
	// of the lost revisions, because new writes will reuse those numbers.
	for t.newest().revision > revision {
		t.samples = t.samples[:len(t.samples)-1]
	}
	last := t.newest()
	stepPassed := p.Age <= 0 || now.Sub(last.at) >= stepOf(p)
	if len(t.samples) == 0 || (last.revision < revision && stepPassed) {
		t.samples = append(t.samples, revisionSample{now, revision})
	}
	// Of the samples that are as old as the retention, only the newest is needed.
	for len(t.samples) > 1 && now.Sub(t.samples[1].at) >= p.Age {
		t.samples = t.samples[1:]
	}
}

// due returns the revision to compact at, or 0 if no compaction is due. s has the keyspace's
// current figures. Call it after record.
func (t *revisionClock) due(s mvccwire.Summary, now time.Time) int64 {
	p, oldest := t.policy, t.samples[0]
	// Keep both what the age asks for and what the number of revisions asks for.
	revision := min(oldest.revision, s.Revision-p.Revisions)
	recently := now.Sub(t.proposed.at) < stepOf(p)
	tooYoung := now.Sub(oldest.at) < p.Age
	alreadyGone := revision <= max(s.Compacted, 1)
	// SizeInUse is the size that a full compaction would leave.
	freesNothing := s.Size == s.SizeInUse
	if tooYoung || alreadyGone || freesNothing {
		return 0
	}
	if recently && revision == t.proposed.revision {
		// This compaction was just proposed and has had no effect, so the keyspace has refused it.
		return 0
	}
	if p.Age > 0 {
		return revision
	}

	// With a retention by revisions alone, wait for revisionGrace at first. After that compact once
	// in a step, or sooner if the keyspace is nearly full.
	if now.Sub(t.policySince) < revisionGrace {
		return 0
	}
	if recently && fullnessOf(s) == belowThreshold {
		return 0
	}
	return revision
}

// revisionAge is a sample as it is stored and sent. It has an age instead of a time, so the clocks
// of two nodes need not agree. A delay on the way only makes the sample seem younger, which keeps
// history longer.
type revisionAge struct {
	Millis   int64 `max:"millis"`
	Revision int64
}

// ages returns the samples in the form in which they are stored and sent.
func (t *revisionClock) ages(now time.Time) []revisionAge {
	ages := make([]revisionAge, len(t.samples))
	for i, s := range t.samples {
		ages[i] = revisionAge{now.Sub(s.at).Milliseconds(), s.revision}
	}
	return ages
}

// mergeOlder adds the samples in ages that are older than all samples of t. ages is sorted
// oldest first.
func (t *revisionClock) mergeOlder(ages []revisionAge, now time.Time) {
	var older []revisionSample
	for _, a := range ages {
		s := revisionSample{now.Add(-time.Duration(a.Millis) * time.Millisecond), a.Revision}
		if len(t.samples) > 0 {
			if !s.at.Before(t.samples[0].at) {
				break
			}
			// An older sample must not have a higher revision. It could, if this replica was behind
			// when it took its own first sample.
			s.revision = min(s.revision, t.samples[0].revision)
		}
		older = append(older, s)
	}
	t.samples = slices.Concat(older, t.samples)
}
