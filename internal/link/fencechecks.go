package link

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/link/source"
)

// In a switch, a keyspace that has followed a source takes over the writes. It first fences the
// source: it raises etcd's alarm CORRUPT there, under which the source refuses all writes. This
// file has the checks before a switch (preflight) that the fence can be raised, and will hold.
//
// firstSoundFence is the minor version from which etcd handles each alarm independently. In 3.4 and
// 3.5, etcd has one set of checks that it applies to requests. Raising an alarm replaces that set
// by the refusals of that one alarm, and disarming an alarm removes the refusals of all alarms. So
// the end of the alarm NOSPACE also lifts the fence, and raising the fence drops the check of
// permissions.
const firstSoundFence = 6

// hasOldEtcd reports whether any member of the source is etcd 3.4 or 3.5.
func (r *runner) hasOldEtcd(ctx context.Context) (bool, error) {
	if leaderStateOf(r.link()).Flotilla {
		return false, nil
	}
	minor, err := r.source.ClusterMinor(ctx)
	return minor < firstSoundFence, err
}

func isNoSpace(a *pb.AlarmMember) bool { return a.Alarm == pb.AlarmType_NOSPACE }

// checkAlarms returns why the source's alarms rule out a switch, or nil. One reason is NOSPACE at
// etcd 3.4 or 3.5 (oldEtcd). The other is an alarm CORRUPT that this link has not raised.
func (r *runner) checkAlarms(alarms []*pb.AlarmMember, oldEtcd bool) error {
	if oldEtcd && slices.ContainsFunc(alarms, isNoSpace) {
		return errors.New("the source has the alarm NOSPACE, and at etcd 3.4 and 3.5 its end lifts the fence too: " +
			"compact and defragment the source, or raise its quota, and then run `etcdctl alarm disarm` there")
	}
	return foreignFence(alarms, r.link())
}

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

// checkFence checks before a switch that the source can be fenced, by trying the calls that raise
// and verify the fence. That also connects to every member in advance, which would take too long
// during the switch.
func (p *preflight) checkFence(ctx context.Context) Check {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	if c := p.checkMayFence(ctx); c.Verdict != Passed {
		return c
	}
	// The fence is not raised yet, so the answer does not matter, only that the question can
	// be asked.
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

func (r *runner) checkMayFence(ctx context.Context) Check {
	switch err := r.source.MayFence(ctx); {
	case source.KindOf(err) == source.Credentials:
		return failed("the link's credentials can read the source, but cannot fence it: give it a certificate that is not read-only, or a user with the role root")
	case err != nil:
		return failed("the source could not be fenced: %v", err)
	}
	return Check{Verdict: Passed}
}
