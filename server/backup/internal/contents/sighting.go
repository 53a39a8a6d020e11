package contents

import (
	"context"
	"time"

	"flotilla/internal/admin/heartbeat"
	"flotilla/internal/util/syncutil"
)

// Sighting is what a node knows of one heartbeat.
type Sighting struct {
	heartbeat.Watch
	// Beat is the last that was read.
	Beat StoredBeat
	// LookedAt is when the last look began, and WasRead says that it succeeded.
	LookedAt time.Time
	WasRead  bool
	// Sent is the last beat that this node tried to store there.
	Sent SentBeat
}

// PauseIn returns a function that sleeps until the next look at a heartbeat, or until ctx ends.
func PauseIn(ctx context.Context) func() error {
	return func() error { return syncutil.Sleep(ctx, HeartbeatPoll) }
}

// HasWriter reports whether a running cluster uploads to the timeline that r reads. It waits until
// the heartbeat advances or lapses. isOwn says whether the present beat comes from the caller's
// cluster, which does not count.
func (r *Reader) HasWriter(ctx context.Context, isOwn func() (bool, error)) (bool, error) {
	keys, epoch := HeartbeatKeys{WithoutRetries(r.Bucket), r.Cluster(), r.URL}, time.Now()
	var seen Sighting
	look := func() (heartbeat.Watch, error) {
		began := time.Now()
		beat, err := seen.Read(ctx, keys)
		if err != nil {
			return seen.Watch, err
		}
		look := LookOf(beat, epoch, began)
		if beat.Token != "" && !beat.Stopped && beat.Timeline == r.Timeline() {
			own, err := isOwn()
			if err != nil {
				return seen.Watch, err
			} else if own {
				look.Origin = heartbeat.Own
			}
		}
		seen = Sighting{Watch: seen.Next(look), Beat: beat, LookedAt: began, WasRead: true}
		return seen.Watch, nil
	}
	isEnough := func(w heartbeat.Watch) bool {
		return w.IsFree() || (seen.Beat.Token != "" && seen.Beat.Timeline != r.Timeline())
	}
	_, runs, err := heartbeat.Await(look, PauseIn(ctx), isEnough)
	return runs, err
}

// Age returns the time since the last look. The monotonic clock may stand still while a virtual
// machine is paused, so it asks both clocks.
func (s Sighting) Age() time.Duration {
	now := time.Now()
	return max(now.Sub(s.LookedAt), now.Round(0).Sub(s.LookedAt))
}

// Read returns the present beat. It lists the keys, unless the last look was a moment ago.
func (s Sighting) Read(ctx context.Context, keys HeartbeatKeys) (StoredBeat, error) {
	if s.WasRead && s.Age() < HeartbeatLapse {
		return keys.follow(ctx, s.Beat)
	}
	return keys.Find(ctx)
}

// LookOf returns the look that began at the time began, and just found beat. The clock of its watch
// started at the time epoch.
func LookOf(beat StoredBeat, epoch, began time.Time) heartbeat.Look {
	return heartbeat.Look{
		Token:      beat.Token,
		Generation: beat.Generation,
		IsStopped:  beat.Stopped,
		Began:      heartbeat.Millis(began.Sub(epoch).Milliseconds()),
		Ended:      heartbeat.Millis(time.Since(epoch).Milliseconds()),
	}
}
