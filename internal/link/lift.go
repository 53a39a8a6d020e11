package link

import (
	"context"
	"slices"

	"flotilla/internal/link/linkwire"
	"flotilla/internal/replica/guard"
)

// liftAborted cleans up after attempts to switch that have failed.
//
// In a switch, the keyspace takes over from the source that it has followed. Each attempt has an
// id, under which it raises the alarm CORRUPT at the source. That alarm is the fence, which stops
// the source's writes. If the attempt is aborted, its alarm must be lifted. The link l, which is
// part of the keyspace's replicated state, lists such attempts in Unlifted.
//
// liftAborted first aborts an attempt that was abandoned in the state Switching. Then it lifts the
// alarms of all aborted attempts. If it does not find an attempt's alarm, the attempt stays in
// Unlifted, because a paused leader's request to raise the alarm may still arrive.
func (r *runner) liftAborted(ctx context.Context, l linkwire.Link) error {
	if l.State == linkwire.Switching {
		if _, err := r.change(ctx, linkwire.Change{Step: linkwire.Abort, Attempt: l.Attempt}); err != nil {
			return err
		}
		r.log.Warn("an interrupted switch was aborted", "attempt", l.Attempt)
		l = r.link()
	}
	if len(l.Unlifted) == 0 {
		return nil
	}

	alarms, err := r.source.Alarms(ctx)
	if err != nil {
		return err
	}

	for _, id := range l.Unlifted {
		if !hasFence(alarms, id) {
			continue
		}
		if err := r.liftAndRecord(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// liftAndRecord lifts the alarm of an aborted attempt, and removes the attempt from Link.Unlifted.
func (r *runner) liftAndRecord(ctx context.Context, aborted uint64) error {
	if err := r.source.Lift(ctx, aborted); err != nil {
		return err
	}
	r.log.Info("the fence of an aborted switch was lifted", "attempt", aborted)
	_, err := r.change(ctx, linkwire.Change{Step: linkwire.Lifted, Attempt: aborted})
	return err
}

// awaitLift lifts the alarm of an attempt whose abort is committed. A leader that cannot reach the
// source hands the leadership over, and the next leader then lifts the alarm. So awaitLift also
// succeeds when the link shows that the alarm was lifted.
func (r *runner) awaitLift(ctx context.Context, aborted uint64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Race this node's own call against the link's record. Whichever succeeds first cancels
	// the other.
	own := make(chan error, 1)
	go func() {
		err := guard.Catch(func() error { return r.source.Lift(ctx, aborted) })
		own <- err
		if err == nil {
			cancel()
		}
	}()
	// The link shows the lift if it still exists, and has the attempt neither as its current one
	// nor in Unlifted.
	recorded := r.awaitLink(ctx, func(l linkwire.Link) bool {
		return l.State != linkwire.None && l.Attempt != aborted && !slices.Contains(l.Unlifted, aborted)
	})
	cancel()
	err := <-own
	if !recorded {
		return err
	}
	return nil
}
