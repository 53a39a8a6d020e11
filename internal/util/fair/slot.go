package fair

import (
	"context"
	"io"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// timeSlice is how long a computation runs before Yield lets other computations run.
	timeSlice = time.Millisecond
	// slotSleepFactor says how long a Slot sleeps after a slice, as a multiple of the slice's
	// duration. It is more than 1 because the slice causes further work. For example, sending and
	// reading the result of a scan costs more than the scan.
	slotSleepFactor = 5
	// noSleepFactor says when Slots stop sleeping: once the Scheduler's window has widened to this
	// many times its narrowest size.
	//
	// They must not stop as soon as the window begins to widen. Their own sleeps make the
	// processors look idle, so the Scheduler widens the window at its next poll of the load. The
	// Slots would then run at full speed after every other poll.
	noSleepFactor = 32
	// maxSleep is the longest sleep after one slice. A slice that would call for more has probably
	// waited for something else than a processor.
	maxSleep = 20 * time.Millisecond
)

// Slot keeps a long computation of one keyspace from taking the processors from other keyspaces.
// Such a computation is a scan, a watch that catches up, or an import. It runs in short slices, and
// must hold its Slot during each.
//
// A Share is one keyspace's set of queues, called lanes. The Scheduler's window is how much work
// each lane may have under way. If the processors are saturated while several keyspaces are active,
// there is contention, and the Scheduler narrows the window, down to minWindow. At that size, a
// keyspace runs only one slice at a time, and sleeps after each for a multiple of the slice's
// duration.
//
// A Slot belongs to one goroutine. While that goroutine holds it, it must not wait for a client, a
// peer or another Slot, because the keyspace's other computations wait for it.
type Slot struct {
	share *Share
	began time.Time // when the current slice began; zero while the slot is not held
}

// Slot returns a slot that is not held yet.
func (share *Share) Slot() Slot { return Slot{share: share} }

// Yield is called before each step of the computation. The first call waits for the slot. Later
// calls return immediately until the slice is over, and then wait for the slot again. If ctx has
// ended, Yield returns its error and the slot is not held.
func (s *Slot) Yield(ctx context.Context) error {
	if !s.began.IsZero() && time.Since(s.began) < timeSlice {
		return nil
	}
	s.End(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	// Enter the lane for long computations. A slot counts as much work as the narrowest window
	// allows, so at that window only one slot fits.
	if err := s.share.long.Enter(ctx, s.share.scheduler.minWindow); err != nil {
		return err
	}
	s.began = time.Now()
	return nil
}

// End gives the slot up, if it is held. While the window is narrow, it sleeps first, unless ctx has
// ended. Yield may be called again afterwards.
func (s *Slot) End(ctx context.Context) {
	if s.began.IsZero() {
		return
	}
	if scheduler := s.share.scheduler; scheduler.currentWindow() < noSleepFactor*scheduler.minWindow {
		sleep(ctx, slotSleepFactor*time.Since(s.began))
	}
	s.share.long.Leave(s.share.scheduler.minWindow)
	s.began = time.Time{}
}

func sleep(ctx context.Context, d time.Duration) {
	_ = syncutil.Sleep(ctx, min(d, maxSleep)) // the caller checks ctx itself
}

// Reader wraps r to slow down the goroutine that reads from it. Under contention, a Read first
// sleeps for as long as the caller has worked between its previous reads. It takes no Slot, because
// the caller may wait for a disk or a peer.
func (share *Share) Reader(ctx context.Context, r io.Reader) io.Reader {
	return &throttled{ctx: ctx, share: share, readOrWrite: r.Read}
}

// Writer is like Reader, for a caller that works between its writes.
func (share *Share) Writer(ctx context.Context, w io.Writer) io.Writer {
	return &throttled{ctx: ctx, share: share, readOrWrite: w.Write}
}

// throttled implements Reader and Writer. worked adds up the time that the caller spends between
// calls. When that reaches timeSlice, the next call sleeps if there is contention, and worked
// starts again from zero.
type throttled struct {
	ctx         context.Context
	share       *Share
	readOrWrite func([]byte) (int, error) // the Read or Write that is wrapped
	returned    time.Time                 // when its last call returned
	worked      time.Duration
}

func (r *throttled) Read(p []byte) (int, error)  { return r.pass(p) }
func (r *throttled) Write(p []byte) (int, error) { return r.pass(p) }

func (r *throttled) pass(buf []byte) (int, error) {
	if !r.returned.IsZero() {
		r.worked += time.Since(r.returned)
	}
	if r.worked >= timeSlice {
		// Mark the keyspace as active, which the Scheduler needs to detect contention.
		r.share.Touch()
		if r.share.scheduler.Contended() {
			sleep(r.ctx, r.worked)
		}
		r.worked = 0
	}
	n, err := r.readOrWrite(buf)
	r.returned = time.Now()
	return n, err
}
