package link

import (
	"context"
	"slices"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/guard"
	"flotilla/server/link/source"
)

// liftAborted cleans up after failed attempts to switch.
//
// A link makes a keyspace follow a source, and the runner does that work at the keyspace's leader.
// In a switch, the keyspace takes over from the source. Each attempt to switch has an id, under
// which it raises the alarm CORRUPT at the source. That alarm is the fence, which stops the
// source's writes. If the attempt is aborted, its alarm must be lifted, that is, cleared again.
//
// The link l is part of the keyspace's replicated state, and r.change commits a change to it.
// l.Attempt is the attempt in progress, and l.Unlifted lists the aborted attempts whose alarms may
// still be raised.
//
// If the link is in the state Switching, that attempt has been interrupted, so liftAborted first
// aborts it. Then it lifts the alarms of all aborted attempts. If it does not find an attempt's
// alarm at the source, the attempt stays in Unlifted. A former leader may have been paused, and its
// request to raise the alarm may still arrive.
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

	err := r.liftAt(ctx, r.source, l.Unlifted)
	if source.KindOf(err) != source.Replaced {
		return err
	}

	// Alarms outlast a restore of the source. A copy that has diverged or is paused is not made
	// anew, so no later link would lift them at the successor.
	asking, cancel := context.WithTimeout(ctx, sourceTimeout/2) // a member that hangs leaves time
	defer cancel()
	found := soleSuccessor(r.askAllUnpinned(asking), r.source.Tenant(), r.source.ClusterID())
	if !found.serves() {
		return err
	}
	successor, err := r.dialOne(found.url, found.ClusterID, found.Tenant)
	if err != nil {
		return err
	}
	defer successor.Close()
	return r.liftAt(ctx, successor, r.link().Unlifted)
}

// liftAt lifts those alarms of the aborted attempts that stand at the source behind the client at.
func (r *runner) liftAt(ctx context.Context, at *source.Client, aborted []uint64) error {
	alarms, err := at.Alarms(ctx)
	if err != nil {
		return err
	}
	for _, id := range aborted {
		if !hasFence(alarms, id) {
			continue
		}
		if err := r.liftAndRecord(ctx, at, id); err != nil {
			return err
		}
	}
	return nil
}

// liftAndRecord lifts the alarm of an aborted attempt, and removes the attempt from Link.Unlifted.
func (r *runner) liftAndRecord(ctx context.Context, at *source.Client, aborted uint64) error {
	if err := at.Lift(ctx, aborted); err != nil {
		return err
	}
	r.log.Info("the fence of an aborted switch was lifted", "attempt", aborted)
	_, err := r.change(ctx, linkwire.Change{Step: linkwire.Lifted, Attempt: aborted})
	return err
}

// awaitLift lifts the alarm of an attempt whose abort is committed, or waits until another node has
// done so. The latter happens if this leader cannot reach the source: it then hands the leadership
// over, and the next leader lifts the alarm and records that in the link.
func (r *runner) awaitLift(ctx context.Context, aborted uint64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Do two things at the same time: call the source, and wait for the link to record the lift.
	// Whichever succeeds first cancels the other.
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
