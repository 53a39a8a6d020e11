package fair

import (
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
type steeredLoad struct {
	busyKeyspaces, clientsEach, bytes int
	cost, wait, estimate, leeway      time.Duration
}

// underWay returns how many writes each busy keyspace has under way, once the window has settled.
func (load steeredLoad) underWay(t *testing.T, s *Scheduler) (each int64) {
	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	var running atomic.Int64
	for range load.busyKeyspaces {
		lane := &s.Share().Writes
		lane.Wait = func() time.Duration { return load.estimate }
		lane.Leeway = func() time.Duration { return load.leeway }
		weight := Weight(load.bytes)
		for range load.clientsEach {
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
		"one busy keyspace":  {DefaultWriteTime, []steeredLoad{one}, 20},
		"a longer target":    {2 * DefaultWriteTime, []steeredLoad{one}, 40},
		"two share the time": {DefaultWriteTime, with(func(l *steeredLoad) { l.busyKeyspaces = 2 }), 10},
		"five get the least": {DefaultWriteTime, with(func(l *steeredLoad) { l.busyKeyspaces = 5 }), least},
		"costly writes":      {DefaultWriteTime, with(func(l *steeredLoad) { l.cost = 8 * usual }), least},
		"the disk's time is apart": {
			DefaultWriteTime, with(func(l *steeredLoad) { l.wait, l.estimate = disk, disk }), 20,
		},
		"five that fit the old one": {
			DefaultWriteTime, []steeredLoad{one, {busyKeyspaces: 5, clientsEach: 16, cost: usual}}, least,
		},
		"a wait that is overestimated": {
			DefaultWriteTime, with(func(l *steeredLoad) { l.estimate = 4 * waitPerWindow }), 5 * least,
		},
		"leeway adds to the target": {
			DefaultWriteTime, with(func(l *steeredLoad) { l.leeway = DefaultWriteTime }), 40,
		},
		"five share the leeway": {
			DefaultWriteTime, with(func(l *steeredLoad) { l.busyKeyspaces, l.leeway = 5, 3*DefaultWriteTime/2 }), 10,
		},
		"a heavy write may take longer": {
			DefaultWriteTime, with(func(l *steeredLoad) { l.bytes, l.cost = 2*unitBytes, 6*usual }), 10,
		},
		"but only four times as long": {
			DefaultWriteTime, with(func(l *steeredLoad) { l.bytes, l.cost = 7*unitBytes, 8*usual }), 10,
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
			time.Sleep(DefaultWriteTime / 20)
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
