package etcd

import (
	"context"
	"math"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
)

// slowWork runs computations that anybody can ask for and that cost far more than the request: hashes of passwords, and checks of
// signatures. They must not take the node's processors, and one keyspace's flood must not hold up another's login.
//
// So there are few slots, and a queue may hold half of them at most. Free slots go round the queues. Where the slots are more
// than the processors that the work may use, a slot rests after each computation.
//
// One processor is always left free. Go looks at its sockets only every 10 ms while all processors are busy, and each step of
// every tenant's write would wait for that.
type slowWork struct {
	slots chan struct{}
	// computing has an element for each slot whose computation runs. Only on two processors or fewer is that a further bound.
	computing chan struct{}
	// rest is how long a slot stays taken after a computation, as a multiple of the time that it took.
	rest float64
	// places bounds the calls in one queue.
	places int

	mu sync.Mutex
	// queues has only those that are in use.
	queues map[queueName]*workQueue
}

// queueName keeps strangers apart from the callers whom a keyspace knows, so that a flood from outside leaves those alone.
type queueName struct {
	keyspace  flotilla.GroupID
	strangers bool
}

type workQueue struct {
	work *slowWork
	name queueName
	// permits has an element for each call that has a slot or is next to get one. Its capacity is the queue's half of the slots.
	permits chan struct{}
	// users counts the calls and the resting slots. It is under slowWork.mu.
	users int
}

// newSlowWork returns work that keeps a share of the processors busy at most.
func newSlowWork(share float64, processors, places int) *slowWork {
	allowed := share * float64(processors)
	slots := max(2, math.Floor(allowed))
	return &slowWork{
		slots: make(chan struct{}, int(slots)), computing: make(chan struct{}, max(processors-1, 1)),
		rest: max(slots/allowed-1, 0), places: places, queues: map[queueName]*workQueue{},
	}
}

// join takes a place in a queue, or fails at once if that is full. The caller must call leave.
func (w *slowWork) join(name queueName) (*workQueue, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	q := w.queues[name]
	if q == nil {
		q = &workQueue{work: w, name: name, permits: make(chan struct{}, cap(w.slots)/2)}
		w.queues[name] = q
	}
	if q.users >= w.places {
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	q.users++
	return q, nil
}

func (q *workQueue) leave() { q.count(-1) }

func (q *workQueue) count(n int) {
	q.work.mu.Lock()
	defer q.work.mu.Unlock()
	if q.users += n; q.users == 0 {
		delete(q.work.queues, q.name)
	}
}

// run calls compute once it has a slot. It reports false if ctx has ended before.
func (q *workQueue) run(ctx context.Context, compute func()) bool {
	select {
	case q.permits <- struct{}{}:
	case <-ctx.Done():
		return false
	}
	select {
	case q.work.slots <- struct{}{}:
	case <-ctx.Done():
		<-q.permits
		return false
	}
	q.work.computing <- struct{}{} // waits for one computation at most
	began := time.Now()
	compute()
	<-q.work.computing
	q.count(1)
	time.AfterFunc(time.Duration(q.work.rest*float64(time.Since(began))), func() {
		<-q.work.slots
		<-q.permits
		q.leave()
	})
	return true
}

// compute runs f in q, unless it gets no slot in the time of a request.
func (c *call) compute(q *workQueue, f func()) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.requestTimeout())
	defer cancel()
	if !q.run(ctx, f) {
		return c.waitedTooLong()
	}
	return nil
}
