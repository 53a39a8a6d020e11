package link

import (
	"context"
	"reflect"
	"sync/atomic"
	"time"

	"flotilla/internal/link/source"
	"flotilla/internal/tenant/fair"
)

// userMirror decides when users and roles are copied. Password hashes are only in snapshots, so
// each copy costs the source one. The Auth revision tells when one is due. The other fields stand
// in for it where it is not known, as with etcd 3.4.
type userMirror struct {
	gate *fair.Gate
	// differing is the list for which the users were last copied, and listed is when the source was
	// last asked for one. Both belong to the holder of gate.
	differing source.Access
	listed    time.Time
	// copied is when this runner last took the users from a snapshot, in Unix milliseconds.
	copied atomic.Int64
}

// reconcileUsers gives the copy the source's users and roles. If it has users and no Auth revision,
// that always takes a snapshot.
func (r *runner) reconcileUsers(ctx context.Context) error {
	return r.withMember(ctx, func(ctx context.Context, member *source.Client) error {
		return r.refreshUsers(ctx, member, 0, 0)
	})
}

func (r *runner) mirrorUsers(ctx context.Context, member *source.Client) error {
	return r.refreshUsers(ctx, member, listUsersInterval, copyUsersInterval)
}

// refreshUsers copies the users if they have changed. Without an Auth revision it relies on a list
// and a copy of up to the given ages.
func (r *runner) refreshUsers(ctx context.Context, member *source.Client, listAge, copyAge time.Duration) error {
	u := &r.users
	if err := u.gate.Acquire(ctx, 1); err != nil {
		return err
	}
	defer u.gate.Release(1)

	enabled, listed := r.machine.Summary().AuthEnabled, time.Since(u.listed) < listAge
	if enabled && listed { // to see that Auth is still on may take a failed login, which etcd logs
		return nil
	}

	auth, err := member.Auth(ctx)
	switch {
	case err != nil:
		return err
	case auth.Enabled != enabled, auth.Known && max(auth.Revision, 1) != max(r.link().AuthRevision, 1):
		// etcd begins at 1
		return r.copyUsers(ctx, member, auth)
	case auth.Known, listed:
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

	// The link begins with a snapshot. Another node may have noted that time, so it can lie in
	// the future.
	age := time.Since(time.UnixMilli(max(u.copied.Load(), r.link().Since)))
	stale := len(access.Users) > 0 && (age >= copyAge || age < 0)
	if d == nil {
		access = source.Access{}
	}

	// a difference that a copy did not mend gets no second one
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
