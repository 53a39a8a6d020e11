package etcd

import (
	"context"
	"math"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
	"flotilla/internal/util/fair"
)

// slowWork runs computations that anybody can ask for, and that cost far more than the request:
// hashes of passwords, and checks of signatures. They must not take all of the node's processors,
// and a flood of them for one keyspace must not delay a login to another.
//
// A caller first joins a queue of its keyspace. Its computation then passes three gates, each of
// which is a semaphore that serves its waiters in turn:
//  1. It gets one of its queue's permits. A queue has only half as many permits as there are slots.
//     So a flood waits here, and other queues still get their turn.
//  2. It gets one of the slots, which all queues share. They limit the work to its share of the
//     processors. If there are more slots than that share allows, a slot stays idle for a while
//     after each computation, which is its cooldown.
//  3. It passes computing, which keeps one processor free. While all processors are busy, Go polls
//     its sockets only every 10 ms, and each step of every tenant's write would wait for that.
type slowWork struct {
	slots *fair.Gate
	// permitsPerQueue is half the number of slots.
	permitsPerQueue int64
	// computing limits the running computations, to leave one processor free. That limit is lower
	// than the number of slots only on a machine with two processors or fewer.
	computing *fair.Gate
	// cooldown is how long a slot stays taken after a computation, as a multiple of the time that
	// it took.
	cooldown float64
	// maxQueued bounds the calls in one queue.
	maxQueued int

	mu sync.Mutex
	// queues has the queues that are in use. A queue is deleted when its last user leaves.
	queues map[queueName]*workQueue
}

// queueName identifies a queue. A keyspace has one queue for anonymous callers and one for callers
// that it knows, so that a flood from strangers does not delay the known callers.
type queueName struct {
	keyspace  flotilla.GroupID
	anonymous bool
}

// workQueue is one queue of a slowWork.
type workQueue struct {
	work *slowWork
	name queueName
	// permits is the first gate. A call holds a permit while it waits for a slot, and while it
	// has one.
	permits *fair.Gate
	// users counts the calls in the queue, and its slots that are cooling down. slowWork.mu
	// guards it.
	users int
}

// newSlowWork returns a slowWork that keeps at most the fraction share of the processors busy.
func newSlowWork(share float64, processors, maxQueued int) *slowWork {
	// allowed is the number of processors that the work may keep busy, and may be a fraction. There
	// are at least two slots, so that one queue cannot hold them all. If that exceeds allowed, each
	// slot may work only for the part allowed/slots of the time, and cooldown makes it rest for the
	// remainder. For example, with allowed 0.5, a slot rests three times as long as it has worked.
	allowed := share * float64(processors)
	slots := max(2, math.Floor(allowed))
	return &slowWork{
		slots:           fair.NewGate(int64(slots)),
		permitsPerQueue: int64(slots) / 2,
		computing:       fair.NewGate(int64(max(processors-1, 1))),
		cooldown:        max(slots/allowed-1, 0),
		maxQueued:       maxQueued,
		queues:          map[queueName]*workQueue{},
	}
}

// join adds the caller to the named queue, or fails immediately if that queue is full. After a
// success, the caller must call leave.
func (w *slowWork) join(name queueName) (*workQueue, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	q := w.queues[name]
	if q == nil {
		q = &workQueue{work: w, name: name, permits: fair.NewGate(w.permitsPerQueue)}
		w.queues[name] = q
	}
	if q.users >= w.maxQueued {
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	q.users++
	return q, nil
}

func (q *workQueue) leave() { q.addUsers(-1) }

// addUsers adds n to the queue's users, and deletes the queue if none are left.
func (q *workQueue) addUsers(n int) {
	q.work.mu.Lock()
	defer q.work.mu.Unlock()
	q.users += n
	if q.users == 0 {
		delete(q.work.queues, q.name)
	}
}

// run calls compute once it has passed the three gates. If ctx ends first, it returns false without
// the call.
func (q *workQueue) run(ctx context.Context, compute func()) bool {
	w := q.work
	if q.permits.Acquire(ctx, 1) != nil {
		return false
	}
	if w.slots.Acquire(ctx, 1) != nil {
		q.permits.Release(1)
		return false
	}

	release := func() {
		w.slots.Release(1)
		q.permits.Release(1)
	}
	if w.computing.Acquire(ctx, 1) != nil { // waits for one computation at most
		release()
		return false
	}
	// When compute returns, free the processor immediately, but keep the slot and the permit until
	// the cooldown has passed. The slot counts as a user of the queue meanwhile, so that the queue
	// is not deleted.
	defer func(began time.Time) {
		w.computing.Release(1)
		q.addUsers(1)
		time.AfterFunc(time.Duration(w.cooldown*float64(time.Since(began))), func() {
			release()
			q.leave()
		})
	}(time.Now())
	compute()
	return true
}

// compute runs f in the queue q, on behalf of the client's call c. It fails if f does not get its
// turn within the timeout of a request.
func (c *call) compute(q *workQueue, f func()) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.requestTimeout())
	defer cancel()
	if !q.run(ctx, f) {
		return c.waitedTooLong()
	}
	return nil
}
