package server

import (
	"sync"
	"sync/atomic"
)

// pool runs tasks on reused goroutines, whose stacks have already grown. A new goroutine per
// request costs about 20 % more CPU time and two to three more allocations in BenchmarkPut1024.
type pool struct {
	// work hands a task to an idle worker. done is closed when the server stops, which ends the
	// idle workers.
	work chan task
	done <-chan struct{}
	// max is the limit for workers, which counts the pool's goroutines. idle counts those that wait
	// for a task.
	max     int64
	workers atomic.Int64
	idle    atomic.Int64
	wg      sync.WaitGroup
}

// run starts t at once, on an idle worker or a new one. It returns false if there are p.max workers
// already, and all are busy. run may add a goroutine to p.wg, so the server must wait for all
// callers of run to end before it calls p.wg.Wait.
func (p *pool) run(t task) bool {
	select {
	case p.work <- t:
		// work is unbuffered, so this succeeds only if an idle worker is waiting.
		return true
	default:
	}
	if p.workers.Add(1) > p.max {
		p.workers.Add(-1)
		return false
	}

	p.wg.Go(func() {
		defer p.workers.Add(-1)
		for {
			t.run()
			t = task{} // releases the request while waiting
			// Wait for the next task, unless enough workers are waiting already.
			if p.idle.Add(1) > idleWorkers {
				p.idle.Add(-1)
				return
			}
			select {
			case t = <-p.work:
				p.idle.Add(-1)
			case <-p.done:
				p.idle.Add(-1)
				return
			}
		}
	})
	return true
}
