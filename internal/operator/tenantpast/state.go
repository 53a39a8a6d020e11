package tenantpast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/serving"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// StateAt rebuilds the tenant's keyspace as it was at m, which must not be zero. shipped is the
// result of AwaitShipping, or zero unless r.IsOwn is set. The state must be closed.
func (r *Reader) StateAt(ctx context.Context, m backup.Moment, shipped Shipping) (*backup.State, error) {
	own, err := r.groups(ctx)
	if err != nil {
		return nil, err
	}
	state, err := r.Backup.RestoreNamesake(ctx, r.Name, r.Group, m)
	if err != nil {
		return nil, err
	}
	if err := r.checkState(ctx, state, m, own, shipped); err != nil {
		return nil, errors.Join(err, state.Close())
	}
	return state, nil
}

// checkState fails unless state is certainly the state at m of one of the groups own.
func (r *Reader) checkState(ctx context.Context, state *backup.State, m backup.Moment, own []wire.GroupID, shipped Shipping) error {
	if !slices.Contains(own, state.Group) {
		return fmt.Errorf("%w: %s was group %d", backup.ErrOtherTenant, r.Name, state.Group)
	}
	if m.Time.IsZero() {
		return nil
	}
	if err := r.checkNoWritesElsewhere(ctx, state, shipped); err != nil || !state.Latest {
		return err
	}
	complete, err := shipped.complete(state.Group, state.Revision, state.Complete)
	if err == nil && m.Time.Truncate(time.Millisecond).After(complete) {
		return &UncertainError{Name: r.Name, Doubt: EndsEarly, Revision: state.Revision, Complete: complete}
	}
	return err
}

// checkNoWritesElsewhere is for a state that was selected by a time. It fails if the tenant may
// have made writes before that time that never reached this group's backup.
func (r *Reader) checkNoWritesElsewhere(ctx context.Context, state *backup.State, shipped Shipping) error {
	refusal := &UncertainError{Name: r.Name, Revision: state.Revision}
	isTakenOver, err := r.isTakenOver(ctx, state.Group, state.Latest, shipped)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case isTakenOver || state.TakesNoWrites():
		refusal.Doubt = OtherSite
	case err != nil:
		// err is left out, because it suggests the revision before the damage, and not this one.
		refusal.Doubt = UnreadableEnd
	case state.PrecedesRecovery():
		refusal.Doubt = Recovery
	default:
		return nil
	}
	return refusal
}

// isTakenOver reports whether another site has taken over from a group. A site that was down at a
// failover is fenced only when it returns, so it cannot tell since when it has missed writes. If
// hasLatest is set, the caller judges the group's last state in the backup itself.
func (r *Reader) isTakenOver(ctx context.Context, group wire.GroupID, hasLatest bool, shipped Shipping) (bool, error) {
	if slices.Contains(r.takenOver, group) {
		return true, nil
	}
	if live := shipped.status; live.Group == group && live.Measured {
		if isFenced := live.State == protocol.GroupFenced; isFenced || serving.Check(live) == serving.None {
			return isFenced, nil
		}
	}
	if hasLatest {
		return false, nil
	}
	last, err := r.Backup.RestoreNamesake(ctx, r.Name, group, backup.Moment{})
	if err != nil {
		return false, err
	}
	defer last.Close()
	return last.TakesNoWrites(), nil
}
