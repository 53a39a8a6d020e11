package fair

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/sys/runtimeutil"
)

// steeredLoad is the load of a node whose saturated processors take cost for each write that is
// under way. A write also waits for peers and disks, and the node estimates that as estimate.
// Each of the quietKeyspaces has one client, whose writes count as a busy keyspace's in underWay.
type steeredLoad struct {
	busyKeyspaces, clientsEach, bytes int
	quietKeyspaces                    int
	cost, wait, estimate, leeway      time.Duration
}

// underWay returns how many writes each busy keyspace has under way, once the window has settled.
func (load steeredLoad) underWay(t *testing.T, s *Scheduler) (each int64) {
	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	var running atomic.Int64
	for i := range load.busyKeyspaces + load.quietKeyspaces {
		lane := &s.Share().Writes
		lane.Wait = func() time.Duration { return load.estimate }
		lane.Leeway = func() time.Duration { return load.leeway }
		weight := Weight(load.bytes)
		ownClients := load.clientsEach
		if i >= load.busyKeyspaces {
			ownClients = 1
		}
		for range ownClients {
			clients.Go(func() {
				for lane.Enter(ctx, weight) == nil && ctx.Err() == nil {
					began := time.Now()
					time.Sleep(load.wait + time.Duration(running.Add(1))*load.cost)
					running.Add(-1)
					lane.NoteWrite(began, weight)
					lane.Leave(weight)
				}
			})
		}
	}

	quiet := s.Share()
	const readings = 10
	for i := range 2 * readings {
		quiet.Touch()
		time.Sleep(100*time.Millisecond + time.Microsecond)
		if i >= readings {
			each += running.Load()
		}
	}
	stop()
	clients.Wait()
	return each / int64(readings*load.busyKeyspaces)
}

func TestWindowOfWritesFollowsTheirTime(t *testing.T) {
	const usual, disk, least = 250 * time.Microsecond, 3 * time.Millisecond, 2 * perProcessor
	one := steeredLoad{busyKeyspaces: 1, clientsEach: 60, cost: usual}
	// with returns the one load after a change.
	with := func(change func(*steeredLoad)) []steeredLoad {
		load := one
		change(&load)
		return []steeredLoad{load}
	}
	for name, c := range map[string]struct {
		target time.Duration
		loads  []steeredLoad // one after the other
		want   int64
	}{
		"one busy keyspace":  {leastWriteTime, []steeredLoad{one}, 20},
		"a longer target":    {2 * leastWriteTime, []steeredLoad{one}, 40},
		"two share the time": {leastWriteTime, with(func(l *steeredLoad) { l.busyKeyspaces = 2 }), 10},
		"five get the least": {leastWriteTime, with(func(l *steeredLoad) { l.busyKeyspaces = 5 }), least},
		"costly writes":      {leastWriteTime, with(func(l *steeredLoad) { l.cost = 8 * usual }), least},
		"the disk's time is apart": {
			leastWriteTime, with(func(l *steeredLoad) { l.wait, l.estimate = disk, disk }), 20,
		},
		"five that fit the old one": {
			leastWriteTime, []steeredLoad{one, {busyKeyspaces: 5, clientsEach: 16, cost: usual}}, least,
		},
		"a wait that is overestimated": {
			leastWriteTime, with(func(l *steeredLoad) { l.estimate = 4 * waitPerWindow }), 5 * least,
		},
		"leeway adds to the target": {
			leastWriteTime, with(func(l *steeredLoad) { l.leeway = leastWriteTime }), 40,
		},
		"five share the leeway": {
			leastWriteTime, with(func(l *steeredLoad) { l.busyKeyspaces, l.leeway = 5, 3*leastWriteTime/2 }), 10,
		},
		"a heavy write may take longer": {
			leastWriteTime, with(func(l *steeredLoad) { l.bytes, l.cost = 2*unitBytes, 6*usual }), 10,
		},
		"but only four times as long": {
			leastWriteTime, with(func(l *steeredLoad) { l.bytes, l.cost = 7*unitBytes, 8*usual }), 10,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := New(2, func() bool { return true })
				s.SetWriteTime(c.target)
				var got int64
				for _, load := range c.loads {
					got = load.underWay(t, s)
				}
				if got < c.want*9/10 || got > c.want*11/10 {
					t.Errorf("%d writes are under way, want %d", got, c.want)
				}
			})
		})
	}
}

func TestDefaultTargetFollowsTheCostOfAWrite(t *testing.T) {
	const fast, slow, disk = 125 * time.Microsecond, 500 * time.Microsecond, 3 * time.Millisecond
	const least = 2 * perProcessor
	const batch = maxTargets * least
	for name, c := range map[string]struct {
		fixed time.Duration
		load  steeredLoad // with one busy keyspace of 100 clients, unless it says otherwise
		want  int64
	}{
		"a fast machine has the least target": {load: steeredLoad{cost: fast}, want: 40},
		"a slow machine keeps its batches":    {load: steeredLoad{cost: slow}, want: batch},
		"and so does a slower one":            {load: steeredLoad{cost: slow * 3 / 2}, want: batch},
		"a longer queue changes nothing":      {load: steeredLoad{cost: slow, clientsEach: 400}, want: batch},
		"two share the batches":               {load: steeredLoad{cost: slow, busyKeyspaces: 2}, want: batch / 2},
		"five get the least":                  {load: steeredLoad{cost: slow, busyKeyspaces: 5}, want: least},
		"quiet keyspaces' writes count":       {load: steeredLoad{cost: slow, quietKeyspaces: 12}, want: batch},
		"costly writes meet the bound":        {load: steeredLoad{cost: 4 * slow}, want: 10},
		"heavy writes meet the same bound":    {load: steeredLoad{cost: 4 * slow, bytes: 2 * unitBytes}, want: 10},
		"a fixed target ignores the cost":     {fixed: leastWriteTime, load: steeredLoad{cost: slow}, want: 10},
		"a slow disk gets only its leeway": {
			load: steeredLoad{cost: slow / 2, wait: disk, estimate: disk, leeway: disk * 5 / 2}, want: 50,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, load := New(2, func() bool { return true }), c.load
				s.SetWriteTime(c.fixed)
				load.busyKeyspaces = cmp.Or(load.busyKeyspaces, 1)
				load.clientsEach = cmp.Or(load.clientsEach, 100)
				if got := load.underWay(t, s); got < c.want*9/10 || got > c.want*11/10 {
					t.Errorf("%d writes are under way, want %d", got, c.want)
				}
			})
		})
	}
}

func TestCostIsKnownAtOnceAndOutlastsAPause(t *testing.T) {
	const least = 2 * perProcessor
	var st steering
	// poll reports that so many writes have ended in a poll's interval, and returns the new target.
	poll := func(writes int, isSaturated bool) time.Duration {
		for range writes {
			st.note(time.Millisecond, 1, 0)
		}
		st.steer(isSaturated, pollInterval, least)
		return time.Duration(st.derived.Load())
	}

	const usual = 12 * time.Millisecond // for 24 writes, at 100 in 50 ms
	if got := poll(100, true); got != usual {
		t.Errorf("the first target is %v, want %v", got, usual)
	}
	if got := poll(10, false); got != usual {
		t.Errorf("few writes on idle processors make the target %v, want %v", got, usual)
	}
	if got := poll(1, true); got <= usual || got > usual*4/3 {
		t.Errorf("a pause makes the target %v, want up to a third more than %v", got, usual)
	}
	st.forget()
	if got := poll(200, true); got != usual/2 {
		t.Errorf("the first target of a new contention is %v, want %v", got, usual/2)
	}
}

// The writes are far quicker than the target, but fill the window only for a moment at each burst.
func TestBurstsDoNotWidenTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(2, func() bool { return true })
		lane, quiet := &s.Share().Writes, s.Share()
		write := func() {
			if lane.Enter(t.Context(), 1) != nil {
				return
			}
			began := time.Now()
			time.Sleep(leastWriteTime / 20)
			lane.NoteWrite(began, 1)
			lane.Leave(1)
		}
		for range 40 {
			quiet.Touch()
			var burst sync.WaitGroup
			for range 4 * s.minWindow {
				burst.Go(write)
			}
			burst.Wait()
			for range 100 {
				write()
			}
		}
		if got := s.steering.window.Load(); !s.Contended() || got > s.minWindow {
			t.Errorf("the window is %d, want at most %d; contended: %v", got, s.minWindow, s.Contended())
		}
	})
}

func TestOnlyWritesThatAreHeldBackWantHeadroom(t *testing.T) {
	for _, isSaturated := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			runtimeutil.WasHeadroomWanted() // Forget the wishes of earlier tests.
			load := steeredLoad{busyKeyspaces: 1, clientsEach: 20, cost: time.Millisecond}
			load.underWay(t, New(2, func() bool { return isSaturated }))
			if got := runtimeutil.WasHeadroomWanted(); got != isSaturated {
				t.Errorf("saturated: %v, but headroom wanted: %v", isSaturated, got)
			}
		})
	}
}
