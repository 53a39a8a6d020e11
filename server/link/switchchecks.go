package link

import (
	"context"
	"fmt"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
)

const (
	// maxSwitchLag is the longest time that the keyspace may need to catch up with its source.
	// During a switch neither side takes writes, and that pause lasts at least as long as
	// catching up.
	maxSwitchLag = 500 * time.Millisecond
	// lagSamples is the most times that the lag is measured. One good sample suffices, so that a
	// single slow disk sync does not prevent a switch.
	lagSamples = 3
	// rehearsalLasts is how long the result of comparing both sides in a dry run (a rehearsal)
	// stays valid. It leaves time to compare all other keyspaces of the cluster, before they are
	// switched together.
	rehearsalLasts = time.Hour
	// safeTTL is the shortest lease TTL, in seconds, that is safe if the keyspace's leader fails
	// during a switch. The source then stays fenced until the next leader lifts the fence, and a
	// shorter lease may expire meanwhile.
	safeTTL = 10
)

// CheckResult is the outcome of a Check.
type CheckResult string

// The results of a check. Only Failed prevents a switch.
const (
	Passed  CheckResult = "ok"
	Warned  CheckResult = "warning"
	Failed  CheckResult = "failed"
	Skipped CheckResult = "skipped"
)

// Check is the result of testing one precondition of a switch. Detail says what was found, and what
// to do about it.
type Check struct {
	Name    string
	Verdict CheckResult
	Detail  string
}

func passed(format string, a ...any) Check { return Check{"", Passed, fmt.Sprintf(format, a...)} }
func warned(format string, a ...any) Check { return Check{"", Warned, fmt.Sprintf(format, a...)} }
func failed(format string, a ...any) Check { return Check{"", Failed, fmt.Sprintf(format, a...)} }

func (c Check) named(name string) Check {
	c.Name = name
	return c
}

// preflight runs the checks before a planned switch.
//
// In a switch, the keyspace takes over from the source. It first fences the source, which stops the
// source's writes, and then copies the last changes.
//
// Clients cannot write during that time, so everything slow is done beforehand, in these checks.
// Some of them therefore also do work: they wait for the keyspace to catch up (catchUp), compare
// all keys, and copy the source's users and leases (reconcileUsers, reconcileLeases).
//
// The embedded runner keeps the keyspace up to date, at the keyspace's leader. p.link returns the
// stored state of the link to the source.
type preflight struct {
	*runner
	// These are the options of the switch; see SwitchOptions. quiet is how long no client may have
	// written to the source directly. failover says that such clients move to the keyspace only
	// after the switch. rehearsed allows the comparison of an earlier dry run to be reused.
	quiet                       time.Duration
	dryRun, failover, rehearsed bool

	oldEtcd bool        // the source has a member of etcd 3.4 or 3.5
	users   sourceUsers // the source's users, read before checkUsers has copied them
	// leases is the number of leases that checkLeases has found.
	leases int
}

// run returns a result for every check, so that an operator sees all failures at once.
func (p *preflight) run(ctx context.Context) (checks []Check) {
	// blocker is the name of the required check that has failed, if any.
	blocker := ""
	for _, step := range []struct {
		name     string
		check    func(context.Context) Check
		required bool // if it fails, the later checks are skipped
	}{
		{"replicas", p.checkReplicas, false},
		{"voters", p.checkVoters, false},
		{"keyspace", p.checkOwnAlarms, false},
		{"state", p.checkState, true},
		{"source", p.checkSource, true},
		{"alarms", p.checkSourceAlarms, false},
		{"fence", p.checkFence, false},
		{"limits", p.checkLimits, false},
		{"quota", p.checkQuota, false},
		{"v2", p.checkV2, false},
		{"compare", p.checkEqual, true},
		{"writers", p.checkWriters, false},
		{"users", p.checkUsers, false},
		{"leases", p.checkLeases, false},
		{"load", p.checkLoad, false},
		{"lag", p.checkLag, false},
	} {
		c := Check{Verdict: Skipped, Detail: fmt.Sprintf("the check %q has failed", blocker)}
		if blocker == "" {
			c = step.check(ctx)
		}
		if c.Verdict == Failed && step.required {
			blocker = step.name
		}
		checks = append(checks, c.named(step.name))
	}
	return checks
}

// checkReplicas warns if the keyspace has fewer voters than it should have (VotersDue).
func (r *runner) checkReplicas(context.Context) Check {
	view := r.m.host.View()
	g, _ := view.FindGroup(r.id)
	voters, due := len(g.Members.Voters), view.VotersDue()(&g)
	if voters < due {
		return warned("the keyspace is under-replicated, with %d of %d voters: see `flotilla status`", voters, due)
	}
	return passed("the keyspace has %d of %d voters", voters, due)
}

// checkOwnAlarms fails if the keyspace has no quorum, or has an alarm that would refuse writes
// after the switch.
func (r *runner) checkOwnAlarms(ctx context.Context) Check {
	encoded, err := r.group.Query(ctx, mvccwire.Request(mvccwire.OpAlarm, nil))
	if err != nil {
		return failed("%v", err)
	}

	var raised pb.AlarmResponse
	answer, err := mvccwire.ReadAnswer(encoded)
	if err == nil {
		err = proto.Unmarshal(answer.Message, &raised)
	}

	switch {
	case err != nil:
		return failed("%v", err)
	case len(raised.Alarms) == 0:
		return passed("the keyspace has a quorum and no alarm")
	case raised.Alarms[0].Alarm == pb.AlarmType_NOSPACE:
		return failed("the keyspace has the alarm NOSPACE and would refuse writes: raise its quota")
	}
	return failed("the keyspace has the alarm %s and would refuse writes: see `etcdctl alarm list` at the keyspace",
		raised.Alarms[0].Alarm)
}

func (p *preflight) checkState(context.Context) Check {
	switch l := p.link(); l.State {
	case linkwire.Following:
		if l.IsInherited() {
			return failed("%s", refusedAsInherited)
		}
		return passed("the keyspace follows its source")
	case linkwire.Diverged:
		return failed("the keyspace has diverged from its source, so copy it again with `flotilla keyspace follow`: %s",
			l.Reason)
	case linkwire.Copying:
		return failed("the first copy is not complete: wait until `flotilla keyspace show` says following")
	}
	return failed("another switch is under way: see `flotilla keyspace show`")
}

// checkSource fails unless the keyspace can get every write that the source has acknowledged. The
// source must not have been restored or replaced (checkSourceUnchanged), and must answer. No other
// place may be taking writes that the source lacks (checkSoleWriter).
func (p *preflight) checkSource(ctx context.Context) Check {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	if err := p.checkSourceUnchanged(); err != nil {
		return failed("%v", err)
	}

	revision, err := p.catchUp(ctx)
	if err == nil {
		p.oldEtcd, err = p.hasOldEtcd(ctx)
	}
	if err == nil {
		err = p.checkSoleWriter(ctx)
	}
	if err != nil && problemFromError(err).Kind == Suspended {
		return failed(
			"the source is suspended, so its last revisions cannot be read: to lose nothing, run `flotilla keyspace resume` at its " +
				"cluster and switch again, which fences it; or take over as it is with --source-lost",
		)
	} else if err != nil {
		return failed("%v", err)
	}
	return passed("the source answers, and the keyspace has its revision %d", revision)
}

// checkEqual compares the keys of the keyspace with those of the source.
func (p *preflight) checkEqual(ctx context.Context) Check {
	l := p.link()
	// l.Compared and l.ComparedAt are the revision and the time of the last comparison that found
	// no difference.
	if p.rehearsed && l.Compared > 0 && time.Since(time.UnixMilli(l.ComparedAt)) < rehearsalLasts {
		return passed("both sides were equal at revision %d", l.Compared)
	}
	then := stopCopy
	if p.dryRun {
		then = onlyReport
	}
	c, err := p.compare(ctx, CompareOptions{}, then)
	switch {
	case err != nil:
		return failed("%v", err)
	case c.Difference != nil && p.dryRun:
		return failed("%s; the copy keeps serving until `flotilla keyspace compare` stops it", c.Difference.Detail)
	case c.Difference != nil:
		return failed("%s", c.Difference.Detail)
	}
	return passed("both sides are equal at revision %d (keys: %d)", c.Revision, c.Keys)
}

// checkUsers brings the keyspace's users and roles up to date. Before that it stores their
// fingerprint at the source in p.users, by which the attempt later notices a change.
func (p *preflight) checkUsers(ctx context.Context) Check {
	var err error
	p.users, err = p.readSourceUsers(ctx)
	if err == nil {
		err = p.reconcileUsers(ctx)
	}
	if err != nil {
		return failed("%v", err)
	}
	return passed("the keyspace has the source's users and roles")
}

// checkLeases brings the keyspace's leases up to date, and warns if a TTL is below safeTTL.
func (p *preflight) checkLeases(ctx context.Context) Check {
	if err := p.reconcileLeases(ctx); err != nil {
		return failed("%v", err)
	}
	leases, err := p.machine.Leases()
	if err != nil {
		return failed("%v", err)
	}

	p.leases = len(leases)
	shortest := int64(math.MaxInt64)
	for _, l := range leases {
		shortest = min(shortest, l.TTL)
	}
	if shortest < safeTTL {
		return warned("the shortest TTL is %d s: such a lease may expire if the keyspace's leader fails during the switch",
			shortest)
	}
	return passed("the keyspace has the source's leases (%d), and each gets its full TTL at the switch", p.leases)
}

// checkLag fails unless the keyspace catches up within maxSwitchLag in one of lagSamples tries.
func (p *preflight) checkLag(ctx context.Context) Check {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	var took time.Duration
	for range lagSamples {
		began := time.Now()
		if _, err := p.catchUp(ctx); err != nil {
			return failed("%v", err)
		}
		took = time.Since(began).Round(time.Millisecond)
		if took <= maxSwitchLag {
			return passed("catching up takes %v", took)
		}
	}
	return failed("catching up takes %v, and the limit is %v: switch when there are fewer writes", took, maxSwitchLag)
}
