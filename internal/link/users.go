package link

import (
	"context"
	"reflect"
	"time"

	"flotilla/internal/link/source"
	"flotilla/internal/tenant/fair"
)

// userMirror decides when users and roles are copied. Password hashes are only in snapshots, so each copy costs the source one.
// The Auth revision tells when one is due. The other fields stand in for it with etcd 3.4, and belong to the holder of gate.
type userMirror struct {
	gate *fair.Gate
	// access is what the source listed before the last copy.
	access         source.Access
	listed, copied time.Time
}

// reconcileUsers gives the copy the source's users and roles. If an etcd 3.4 has any, that always takes a snapshot.
func (r *runner) reconcileUsers(ctx context.Context) error {
	return r.withMember(ctx, func(ctx context.Context, member *source.Client) error { return r.refreshUsers(ctx, member, 0, 0) })
}

func (r *runner) mirrorUsers(ctx context.Context, member *source.Client) error {
	return r.refreshUsers(ctx, member, listUsersInterval, copyUsersInterval)
}

// refreshUsers copies the users if they have changed. With etcd 3.4 it relies on a list and a copy of up to the given ages.
func (r *runner) refreshUsers(ctx context.Context, member *source.Client, listAge, copyAge time.Duration) error {
	u := &r.users
	if err := u.gate.Acquire(ctx, 1); err != nil {
		return err
	}
	defer u.gate.Release(1)
	if time.Since(u.listed) < listAge {
		return nil
	}
	auth, err := member.Auth(ctx)
	if err != nil {
		return err
	}
	ours := r.machine.Summary()
	if auth.Known {
		if auth.Enabled == ours.AuthEnabled && max(auth.Revision, 1) == max(r.link().AuthRevision, 1) { // etcd begins at 1
			return nil
		}
		return r.copyUsers(ctx, member, auth)
	}
	access, err := member.Access(ctx)
	if err != nil {
		return err
	}
	neverUsed := len(access.Users)+len(access.Roles) == 0 && ours.AuthRevision <= 1
	stale := len(access.Users) > 0 && time.Since(u.copied) >= copyAge
	if !neverUsed && (stale || u.copied.IsZero() || auth.Enabled != ours.AuthEnabled || !reflect.DeepEqual(access, u.access)) {
		if err := r.copyUsers(ctx, member, auth); err != nil {
			return err
		}
		u.access, u.copied = access, time.Now()
	}
	u.listed = time.Now()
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
	return r.replayCommands(ctx, commands...)
}
