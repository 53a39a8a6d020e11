package server

import (
	"sync"
	"sync/atomic"
)

// pool runs tasks on reused goroutines, whose stacks have already grown. A new goroutine per
// request costs about 20 % more CPU time and two to three more allocations in BenchmarkPut1024.
type pool struct {
	work    chan task
	done    <-chan struct{}
	max     int64
	workers atomic.Int64
	idle    atomic.Int64
	wg      sync.WaitGroup
}

// run starts t at once, or returns false if all workers are busy. The server must join the calling
// goroutine before it waits for wg.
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
