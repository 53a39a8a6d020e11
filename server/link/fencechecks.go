package link

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/server/link/source"
)

// In a switch, the keyspace takes over the writes. It first fences the source: it raises etcd's
// alarm CORRUPT there, under which the source refuses all writes. This file checks before a switch
// that the fence can be raised, and will hold.
//
// The checks are methods of preflight, which embeds the runner that does the link's work. Each
// returns a Check, whose verdict is passed, warned or failed. p.oldEtcd holds the result of
// hasOldEtcd.

// independentAlarmsMinor is the minor version of etcd 3.6, the first that handles each alarm
// independently. etcd 3.4 and 3.5 apply only one set of checks to requests at a time. Raising an
// alarm replaces that set by the refusals of this one alarm, and disarming any alarm removes all
// refusals. That has two consequences:
//   - Disarming the alarm NOSPACE also lifts the fence.
//   - Raising the fence turns off the check of permissions.
const independentAlarmsMinor = 6

// hasOldEtcd reports whether any member of the source is etcd 3.4 or 3.5.
func (r *runner) hasOldEtcd(ctx context.Context) (bool, error) {
	// The source is a keyspace of a flotilla cluster, and not etcd.
	if leaderStateOf(r.link()).Flotilla {
		return false, nil
	}
	minor, err := r.source.ClusterMinor(ctx)
	return minor < independentAlarmsMinor, err
}

func isNoSpace(a *pb.AlarmMember) bool { return a.Alarm == pb.AlarmType_NOSPACE }

// checkAlarms returns an error if the source's alarms rule out a switch. The alarm NOSPACE does so
// at etcd 3.4 or 3.5 (oldEtcd). So does an alarm CORRUPT that this link has not raised, which
// foreignFence looks for.
func (r *runner) checkAlarms(alarms []*pb.AlarmMember, oldEtcd bool) error {
	if oldEtcd && slices.ContainsFunc(alarms, isNoSpace) {
		return errors.New("the source has the alarm NOSPACE, and at etcd 3.4 and 3.5 its end lifts the fence too: " +
			"compact and defragment the source, or raise its quota, and then run `etcdctl alarm disarm` there")
	}
	return foreignFence(alarms, r.link())
}

// checkSourceAlarms fetches the source's alarms, and fails if checkAlarms does. At a newer etcd,
// NOSPACE causes only a warning.
func (p *preflight) checkSourceAlarms(ctx context.Context) Check {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	alarms, err := p.source.Alarms(ctx)
	if err == nil {
		err = p.checkAlarms(alarms, p.oldEtcd)
	}
	switch {
	case err != nil:
		return failed("%v", err)
	case slices.ContainsFunc(alarms, isNoSpace):
		return warned("the source has the alarm NOSPACE, which hides its writers; `etcdctl alarm disarm` after the switch would lift the fence too")
	}
	return passed("the source has no alarm")
}

// checkFence checks that the source can be fenced, by trying the calls that raise and verify the
// fence. As a side effect it connects to every member of the source. Connecting only during the
// switch, while writes are paused, would take too long.
func (p *preflight) checkFence(ctx context.Context) Check {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	if c := p.checkMayFence(ctx); c.Verdict != Passed {
		return c
	}
	// fenceHolds tries a write at each member. The fence is not raised yet, so ignore its result,
	// and check only that it runs without an error. watchGrace is how long it waits for slow
	// members.
	if _, err := p.fenceHolds(ctx, p.link(), watchGrace); err != nil {
		return failed("the fence could not be verified: %v", err)
	}
	if p.oldEtcd {
		if auth, err := p.source.Auth(ctx); err != nil {
			return failed("%v", err)
		} else if auth.Enabled {
			return warned(
				"under the fence, etcd 3.4 and 3.5 let every client list and change users and roles, and so read all keys: " +
					"stop the source right after the switch, or restart each member, which keeps the fence and brings the permission checks back",
			)
		}
	}
	return passed("the link's credentials can fence the source")
}

// checkMayFence checks that the link's credentials have the right to raise an alarm at the source.
// It raises none.
func (r *runner) checkMayFence(ctx context.Context) Check {
	switch err := r.source.MayFence(ctx); {
	case source.KindOf(err) == source.Credentials:
		return failed("the link's credentials can read the source, but cannot fence it: give it a certificate that is not read-only, or a user with the role root")
	case err != nil:
		return failed("the source could not be fenced: %v", err)
	}
	return Check{Verdict: Passed}
}
