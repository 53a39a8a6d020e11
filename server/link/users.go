package link

import (
	"context"
	"reflect"
	"sync/atomic"
	"time"

	"flotilla/internal/util/fair"
	"flotilla/server/link/source"
)

// userMirror decides when to copy the users and roles of the source. Only a snapshot of the source
// has the password hashes. So each copy costs the source a whole snapshot, and must be rare.
//
// Normally the source reports its Auth revision, which rises with each change of a user or role. A
// copy is due when that revision differs from the one of the last copy.
//
// Some sources, such as etcd 3.4, cannot be asked for the revision (source.Auth.Known is false).
// The runner, which maintains the link to the source, then has two other means:
//   - It asks the source for a list of its users and roles (source.Access), which is cheap. A copy
//     is due if the list differs from the keyspace's own users and roles.
//   - A list does not show a changed password, so the runner also copies at a fixed interval.
//
// The fields after gate are used only for these two means.
type userMirror struct {
	// gate lets only one call of refreshUsers run at a time.
	gate *fair.Gate
	// differing is the source's last list of users and roles if that differed from the keyspace's,
	// and is empty otherwise. listed is when the source was last asked for a list. Only the holder
	// of gate may use these two.
	differing source.Access
	listed    time.Time
	// copied is when this runner last took the users from a snapshot, in Unix milliseconds.
	copied atomic.Int64
}

// reconcileUsers makes sure that the keyspace has the source's current users and roles. It passes
// ages of 0 to refreshUsers, so no earlier list or copy counts as recent. If the source has users
// and reports no Auth revision, reconcileUsers therefore always takes a snapshot.
func (r *runner) reconcileUsers(ctx context.Context) error {
	return r.withMember(ctx, func(ctx context.Context, member *source.Client) error {
		return r.refreshUsers(ctx, member, 0, 0)
	})
}

// mirrorUsers calls refreshUsers with the usual intervals between lists and between copies. It is
// called periodically.
func (r *runner) mirrorUsers(ctx context.Context, member *source.Client) error {
	return r.refreshUsers(ctx, member, listUsersInterval, copyUsersInterval)
}

// refreshUsers copies the source's users and roles to the keyspace if they have changed. The two
// ages matter for a source without an Auth revision. Its users are listed only if the last list is
// older than listAge. They are copied even without a visible change if the last copy is older than
// copyAge.
func (r *runner) refreshUsers(ctx context.Context, member *source.Client, listAge, copyAge time.Duration) error {
	u := &r.users
	if err := u.gate.Acquire(ctx, 1); err != nil {
		return err
	}
	defer u.gate.Release(1)

	enabled := r.machine.Summary().AuthEnabled
	listedRecently := time.Since(u.listed) < listAge
	// While Auth is on, do not even ask the source for its state of Auth until the next list is
	// due. Finding that state out may involve a failed login, which etcd logs.
	if enabled && listedRecently {
		return nil
	}

	auth, err := member.Auth(ctx)
	if err != nil {
		return err
	}
	if auth.Enabled != enabled || r.authRevisionChanged(auth) {
		return r.copyUsers(ctx, member, auth)
	}
	if auth.Known || listedRecently {
		// Either the Auth revision shows that nothing has changed, or the next list is not due yet.
		return nil
	}
	return r.refreshUsersByList(ctx, member, auth, copyAge)
}

// authRevisionChanged reports whether the source shows another Auth revision than at the last copy.
// etcd's revision begins at 1, and a keyspace's at 0, so these two values count as equal.
func (r *runner) authRevisionChanged(auth source.Auth) bool {
	return auth.Known && max(auth.Revision, 1) != max(r.link().AuthRevision, 1)
}

// refreshUsersByList is the part of refreshUsers for a source without an Auth revision. It lists
// the source's users and roles, and copies them if they differ or if the last copy is older than
// copyAge. The caller holds r.users.gate.
func (r *runner) refreshUsersByList(
	ctx context.Context,
	member *source.Client,
	auth source.Auth,
	copyAge time.Duration,
) error {
	u := &r.users
	access, err := member.Access(ctx)
	if err != nil {
		return err
	}

	// difference is nil if the list matches the keyspace's users and roles.
	difference, err := r.accessDifference(ctx, auth, access)
	if err != nil {
		return err
	}

	// No list shows a changed password, so the users count as stale once their last copy is copyAge
	// old. The link's first snapshot was such a copy too. Its time is not stored, so use Since, the
	// time of the link's last change of state. Since may come from another node's clock, so the age
	// can be negative. It is then unknown, and the users count as stale.
	age := time.Since(time.UnixMilli(max(u.copied.Load(), r.link().Since)))
	stale := len(access.Users) > 0 && (age >= copyAge || age < 0)
	var differing source.Access
	if difference != nil {
		differing = access
	}
	// If the same list differed last time, a snapshot has already failed to remove the difference,
	// so another would not help.
	newlyDiffers := difference != nil && !reflect.DeepEqual(differing, u.differing)
	if stale || newlyDiffers {
		if err := r.copyUsers(ctx, member, auth); err != nil {
			return err
		}
	}
	u.differing, u.listed = differing, time.Now()
	return nil
}

// copyUsers fetches a snapshot of the source, and commits its users and roles to the keyspace.
// before is the source's state of Auth, as read before the snapshot. Its revision is used if the
// snapshot has no users and roles, and so no Auth revision.
func (r *runner) copyUsers(ctx context.Context, member *source.Client, before source.Auth) error {
	// Wait for a slot, since the node fetches only a limited number of snapshots at a time.
	if err := r.m.snapshots.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.m.snapshots.Release(1)
	snapshot, err := member.Snapshot(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	commands, err := r.m.node.UsersOf(ctx, r.id, snapshot, before.Revision)
	if err != nil {
		return err
	}
	return r.replayUsers(ctx, commands)
}

// replayUsers commits the commands that give the keyspace the users and roles of a snapshot, and
// notes the time of that copy.
func (r *runner) replayUsers(ctx context.Context, commands [][]byte) error {
	err := r.replayCommands(ctx, commands...)
	if err == nil {
		r.users.copied.Store(time.Now().UnixMilli())
	}
	return err
}
