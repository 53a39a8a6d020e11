package backup

import (
	"context"
	"fmt"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// "backup verify" compares the hashes at the index that a running keyspace had when it began. The
// backup of a busy keyspace goes on beyond that, and so does one to which a clone has written. But
// only what a keyspace has applied is uploaded. So when the keyspace is asked again, it must have
// got as far as the backup.

// aheadPatience is how long a keyspace may seem to be behind its backup. A node may answer with a
// survey that is backupcheck.SurveyAge old, or that lacks the report of a slow peer.
const aheadPatience = 3 * backupcheck.SurveyAge

// aheadCheck finds the spans that have writes which their running keyspace never had.
type aheadCheck struct {
	// survey asks the cluster again.
	survey func() (protocol.Status, error)
	// progress is from the last survey, which began at surveyedAt. It has only the keyspaces with a
	// leader, because the replicas of any other may all be behind.
	progress   map[wire.GroupID]keyspaceProgress
	surveyedAt time.Time
}

type keyspaceProgress struct {
	index    wire.Index
	revision int64
}

func newAheadCheck(c connect.Connection, name string) *aheadCheck {
	return &aheadCheck{survey: func() (protocol.Status, error) {
		ctx, cancel := context.WithTimeout(c.BaseCtx, c.Timeout)
		defer cancel()
		if name != "" {
			ctx = selection.With(ctx, selection.Names(name))
		}
		return c.Survey(ctx)
	}}
}

// judge returns v, with a fault if the running keyspace has not reached the end of its span. hashed
// is the index at which that keyspace was hashed, or 0 if it was not.
func (a *aheadCheck) judge(ctx context.Context, v backup.Verdict, hashed wire.Index) backup.Verdict {
	if v.Err != nil || v.Name == "" || hashed == 0 || v.End <= hashed {
		return v
	}
	began := time.Now()
	for pause := time.Duration(0); ; pause = backupcheck.SurveyAge / 2 {
		running, isKnown := a.progress[v.Group]
		isFresh := !a.surveyedAt.Before(began)
		switch {
		case isKnown && running.index >= v.End, isFresh && !isKnown:
			return v
		case isFresh && a.surveyedAt.Sub(began) >= aheadPatience:
			v.Live = false
			v.Err = neverHadError{backupAt: v.ToRevision, runningAt: running.revision}
			return v
		}

		err := syncutil.Sleep(ctx, pause)
		if err == nil {
			err = a.askAgain()
		}
		if err != nil {
			v.Err = fmt.Errorf("it is ahead of the state that was compared, "+
				"and the cluster cannot be queried again: %w", err)
			return v
		}
	}
}

func (a *aheadCheck) askAgain() error {
	began := time.Now()
	st, err := a.survey()
	if err != nil {
		return err
	}
	applied := map[wire.GroupID]wire.Index{}
	for _, g := range st.Groups {
		applied[g.ID] = g.Applied
		for _, r := range g.Replicas {
			applied[g.ID] = max(applied[g.ID], r.Applied)
		}
	}
	a.progress, a.surveyedAt = map[wire.GroupID]keyspaceProgress{}, began
	for _, k := range st.Keyspaces {
		if canBeCompared(k) && applied[k.Group] != 0 {
			a.progress[k.Group] = keyspaceProgress{applied[k.Group], k.Revision}
		}
	}
	return nil
}

// neverHadError is the fault of a span that another cluster has continued.
type neverHadError struct{ backupAt, runningAt int64 }

func (e neverHadError) Error() string {
	return fmt.Sprintf("the backup has writes that the running keyspace never had: "+
		"it reaches revision %d, and the keyspace is at %d", e.backupAt, e.runningAt)
}

// Unwrap makes the backup count as unsound, with the advice for two writers.
func (neverHadError) Unwrap() []error { return []error{backup.ErrDiffers, backup.ErrMixed} }
