package link

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/link/source"
)

// Kind names a problem of a link. Its value is the code of the finding that reports the problem in
// the cluster's status.
//
// Problems are collected as follows. A runner, which does the work of one link on the keyspace's
// leader, has several activities, such as connecting to the source and replaying its changes. Each
// activity passes its latest error, or nil, to setProblem, which classifies the error and keeps one
// problem for each activity. currentProblems merges those into the list that an operator sees.
type Kind string

// These are the kinds of problem that a keyspace can have while it follows a source.
var (
	Unreachable = Kind(findings.SourceUnreachable.Code)
	Credentials = Kind(findings.SourceCredentials.Code)
	Suspended   = Kind(findings.SourceSuspended.Code)
	Restored    = Kind(findings.SourceRestored.Code)
	Replaced    = Kind(findings.SourceReplaced.Code)
	QuotaFull   = Kind(findings.LinkQuota.Code)
	Stalled     = Kind(findings.LinkStalled.Code) // following has stopped for any other reason
)

// bySeverity orders the kinds, the most severe first. Moved means that the source's clients may be
// writing somewhere else. Other files declare further kinds, such as the problems with the alarm
// that stops writes at the source. A kind that is not listed here sorts before all of these.
var bySeverity = []Kind{Restored, Replaced, Moved, Suspended, Credentials, QuotaFull, Unreachable, Stalled}

// Problem describes something that is wrong with a link, for the operator.
type Problem struct {
	Kind   Kind
	Detail string
}

// Error implements error.
func (p *Problem) Error() string { return p.Detail }

func restoredf(format string, args ...any) error {
	return &Problem{Restored, "the source was restored or has lost data: " + fmt.Sprintf(format, args...)}
}

// problemFromError classifies an error, which must not be nil.
func problemFromError(err error) Problem {
	if p, ok := errors.AsType[*Problem](err); ok {
		return *p
	}
	if errors.Is(err, mvccwire.ErrNoSpace) {
		return Problem{QuotaFull, "the keyspace's quota is full, so it takes no more changes from the source"}
	}

	switch source.KindOf(err) {
	case source.Unreachable, source.NoLeader:
		return Problem{Unreachable, err.Error()}
	case source.Credentials:
		return Problem{Credentials, err.Error()}
	case source.Suspended:
		return Problem{Suspended, err.Error()}
	case source.Replaced, source.Unsupported:
		return Problem{Replaced, err.Error()}
	}
	return Problem{Stalled, err.Error()}
}

// problemSet holds the current problem of each activity of a runner. Its map is keyed by the
// activity's name, such as the constant connecting.
type problemSet struct {
	mu sync.Mutex
	of map[string]Problem
}

// swap sets the problem of an activity to p, and returns the previous one. The zero Problem means
// that the activity has no problem.
func (ps *problemSet) swap(activity string, p Problem) (old Problem) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.of == nil {
		ps.of = map[string]Problem{}
	}
	old, ps.of[activity] = ps.of[activity], p
	return old
}

func (ps *problemSet) all() map[string]Problem {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return maps.Clone(ps.of)
}

// any reports whether some activity has a problem.
func (ps *problemSet) any() bool {
	for _, p := range ps.all() {
		if p.Kind != "" {
			return true
		}
	}
	return false
}

// setProblem records err as the problem of the named activity. A nil err ends that activity's
// problem. It logs only a change of the problem's kind. A new problem also makes the runner check
// its access to the source immediately (wakeAccessWatch).
func (r *runner) setProblem(activity string, err error) {
	var p Problem
	if err != nil {
		p = problemFromError(err)
	}
	switch old := r.problemSet.swap(activity, p); {
	case old.Kind == p.Kind || r.ctx.Err() != nil:
		// Log nothing if the kind is unchanged, or if the runner is ending.
	case err != nil:
		r.log.Warn("a keyspace's link has a problem", "work", activity, "problem", p.Kind, "detail", p.Detail)
		r.wakeAccessWatch()
	default:
		r.log.Info("a problem of a keyspace's link has ended", "work", activity, "problem", old.Kind)
	}
}

// currentProblems returns one problem of each kind, the most severe first.
func (r *runner) currentProblems() (list []Problem) {
	l, all := r.link(), r.problemSet.all()
	// A leader that finds the source restored from a backup stores the reason in the link, so that
	// later leaders report it too. It matters only while the keyspace still follows the source.
	if reason := leaderStateOf(l).Restored; reason != "" && l.Follows() {
		list = append(list, Problem{Restored, reason})
	}

	// The source is reported as unreachable only after it has been silent for unreachableAfter.
	// During a shorter silence, hide a failed connection, because a single failure proves little.
	//
	// After a longer silence, report the source even if no call has failed yet, because a call that
	// hangs fails too late. That applies only while the keyspace replays the source's changes and
	// is not busy with copying a snapshot.
	switch silence := r.lag.sinceContact(time.Now()); {
	case silence < unreachableAfter && all[connecting].Kind == Unreachable:
		delete(all, connecting)
	case silence >= unreachableAfter && all[connecting].Kind == "" && r.isProbing():
		list = append(list, Problem{
			Unreachable,
			fmt.Sprintf("the source at %v has not answered for %v", r.source, silence.Round(time.Second)),
		})
	}

	for _, activity := range slices.Sorted(maps.Keys(all)) {
		p := all[activity]
		if p.Kind != "" && !slices.ContainsFunc(list, func(o Problem) bool { return o.Kind == p.Kind }) {
			list = append(list, p)
		}
	}

	slices.SortStableFunc(list, func(a, b Problem) int {
		return cmp.Compare(slices.Index(bySeverity, a.Kind), slices.Index(bySeverity, b.Kind))
	})
	return list
}

func isReplacement(p Problem) bool { return p.Kind == Replaced }

// problemsToReport returns the current problems, without a replacement of the source that may need
// no operator. The source of a switched link may have become a copy of this keyspace, which ends
// the link. A flotilla source of a follower may have been restored, and is then copied again.
func (r *runner) problemsToReport() []Problem {
	list, l := r.currentProblems(), r.link()
	mayHeal := !l.Follows() || (l.State == linkwire.Following && leaderStateOf(l).Flotilla)
	if !mayHeal || r.replacementExamined.Load() {
		return list
	}
	return slices.DeleteFunc(list, isReplacement)
}

// checkSourceUnchanged returns a *Problem while the source is known to be restored or replaced.
func (r *runner) checkSourceUnchanged() error {
	for _, p := range r.currentProblems() {
		if p.Kind == Restored || p.Kind == Replaced {
			return &p
		}
	}
	return nil
}

// withProblem adds the link's most severe problem, if it has any, to err. A caller that has waited
// for the link in vain uses it to show the likely cause.
func (r *runner) withProblem(err error) error {
	if list := r.currentProblems(); len(list) > 0 {
		return fmt.Errorf("%w (%w)", &list[0], err)
	}
	return err
}
