package link

import (
	"context"
	"reflect"
	"sync/atomic"
	"time"

	"flotilla/internal/link/source"
	"flotilla/internal/tenant/fair"
)

// userMirror decides when the source's users and roles are copied. Only a snapshot has the password
// hashes, so each copy costs the source a snapshot.
//
// Normally a change of the source's Auth revision tells that a copy is due. Where that revision is
// not known, as with etcd 3.4, the runner lists the users and roles to notice changes, and copies
// them now and then for the passwords. The fields below serve that case.
type userMirror struct {
	gate *fair.Gate
	// differing is the last list of users and roles that differed from the copy's, and listed is
	// when the source was last asked for a list. Both belong to the holder of gate.
	differing source.Access
	listed    time.Time
	// copied is when this runner last took the users from a snapshot, in Unix milliseconds.
	copied atomic.Int64
}

// reconcileUsers gives the copy the source's current users and roles. If the source has users and
// shows no Auth revision, that always takes a snapshot.
func (r *runner) reconcileUsers(ctx context.Context) error {
	return r.withMember(ctx, func(ctx context.Context, member *source.Client) error {
		return r.refreshUsers(ctx, member, 0, 0)
	})
}

func (r *runner) mirrorUsers(ctx context.Context, member *source.Client) error {
	return r.refreshUsers(ctx, member, listUsersInterval, copyUsersInterval)
}

// refreshUsers copies the users and roles if they have changed. Without an Auth revision, it lists
// them if the last list is older than listAge, and copies them in any case if the last copy is
// older than copyAge.
func (r *runner) refreshUsers(ctx context.Context, member *source.Client, listAge, copyAge time.Duration) error {
	u := &r.users
	if err := u.gate.Acquire(ctx, 1); err != nil {
		return err
	}
	defer u.gate.Release(1)

	enabled := r.machine.Summary().AuthEnabled
	listedRecently := time.Since(u.listed) < listAge
	if enabled && listedRecently { // skip asking: it may take a failed login, which etcd logs
		return nil
	}

	auth, err := member.Auth(ctx)
	switch {
	case err != nil:
		return err
	case auth.Enabled != enabled, auth.Known && max(auth.Revision, 1) != max(r.link().AuthRevision, 1):
		// Auth was turned on or off, or its revision has changed. etcd's revision begins at 1, and
		// a keyspace's at 0.
		return r.copyUsers(ctx, member, auth)
	case auth.Known, listedRecently:
		// Either the Auth revision shows that nothing has changed, or the next list is not due yet.
		return nil
	}

	access, err := member.Access(ctx)
	if err != nil {
		return err
	}

	d, err := r.accessDifference(ctx, auth, access)
	if err != nil {
		return err
	}

	// No list shows a changed password, so the users are stale once their last copy is copyAge old.
	// The link's first snapshot counts as a copy too. Another node's clock may have noted its time,
	// so the age can be negative.
	age := time.Since(time.UnixMilli(max(u.copied.Load(), r.link().Since)))
	stale := len(access.Users) > 0 && (age >= copyAge || age < 0)
	// From here on, access is the list to remember in u.differing: empty if nothing differs.
	if d == nil {
		access = source.Access{}
	}

	// Do not take a second snapshot for a difference that the first did not repair.
	if stale || d != nil && !reflect.DeepEqual(access, u.differing) {
		if err := r.copyUsers(ctx, member, auth); err != nil {
			return err
		}
	}
	u.differing, u.listed = access, time.Now()
	return nil
}

func (r *runner) copyUsers(ctx context.Context, member *source.Client, before source.Auth) error {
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

// replayUsers commits the users and roles of a snapshot.
func (r *runner) replayUsers(ctx context.Context, commands [][]byte) error {
	err := r.replayCommands(ctx, commands...)
	if err == nil {
		r.users.copied.Store(time.Now().UnixMilli())
	}
	return err
}
