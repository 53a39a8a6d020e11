package etcd

import (
	"context"
	"math"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
	"flotilla/internal/tenant/fair"
)

// slowWork runs computations that anybody can ask for and that cost far more than the request:
// hashes of passwords, and checks of signatures. They must not take all of the node's processors,
// and one keyspace's flood must not delay another's login.
//
// So a computation passes three gates, each of which is a semaphore that serves its waiters
// in turn:
//  1. Its queue's permits. Each keyspace has its own queues, and a queue has permits for only half
//     of the slots. So a flood waits here, and other queues still get their turn.
//  2. slots, which all queues share. They bound the work to its share of the processors. If there
//     are more slots than that share, a slot stays idle for a while after each computation.
//  3. computing, which keeps one processor free. Go polls its sockets only every 10 ms while all
//     processors are busy, and each step of every tenant's write would wait for that.
type slowWork struct {
	slots *fair.Gate
	// half is half of the slots.
	half int64
	// computing bounds the running computations, to leave one processor free. It is tighter than
	// slots only with two processors or fewer.
	computing *fair.Gate
	// cooldown is how long a slot stays taken after a computation, as a multiple of the time that
	// it took.
	cooldown float64
	// maxQueued bounds the calls in one queue.
	maxQueued int

	mu sync.Mutex
	// queues has only those that are in use.
	queues map[queueName]*workQueue
}

// queueName identifies a queue. A keyspace has one for anonymous callers and one for callers that
// it knows, so that a flood from outside does not delay the latter.
type queueName struct {
	keyspace  flotilla.GroupID
	anonymous bool
}

type workQueue struct {
	work *slowWork
	name queueName
	// permits admits the calls that have a slot or are next to get one. Its size is the queue's
	// half of the slots.
	permits *fair.Gate
	// users counts the calls in the queue, and its slots that are cooling down. slowWork.mu
	// guards it.
	users int
}

// newSlowWork returns work that keeps at most the fraction share of the processors busy.
func newSlowWork(share float64, processors, maxQueued int) *slowWork {
	// allowed is the number of processors that the work may keep busy, and may be a fraction. There
	// are at least two slots, so that one queue cannot hold them all. If that exceeds allowed, each
	// slot may work only for the part allowed/slots of the time, and cooldown makes it rest for the
	// remainder. For example, with allowed 0.5, a slot rests three times as long as it has worked.
	allowed := share * float64(processors)
	slots := max(2, math.Floor(allowed))
	return &slowWork{
		slots:     fair.NewGate(int64(slots)),
		half:      int64(slots) / 2,
		computing: fair.NewGate(int64(max(processors-1, 1))),
		cooldown:  max(slots/allowed-1, 0),
		maxQueued: maxQueued,
		queues:    map[queueName]*workQueue{},
	}
}

// join enters a queue, or fails at once if that is full. The caller must call leave.
func (w *slowWork) join(name queueName) (*workQueue, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	q := w.queues[name]
	if q == nil {
		q = &workQueue{work: w, name: name, permits: fair.NewGate(w.half)}
		w.queues[name] = q
	}
	if q.users >= w.maxQueued {
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	q.users++
	return q, nil
}

func (q *workQueue) leave() { q.count(-1) }

func (q *workQueue) count(n int) {
	q.work.mu.Lock()
	defer q.work.mu.Unlock()
	q.users += n
	if q.users == 0 {
		delete(q.work.queues, q.name)
	}
}

// run calls compute once it has a slot. It reports false if ctx has ended before.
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
	// Afterwards the processor is free at once, but the slot stays taken during its cooldown. It
	// counts as a user of the queue meanwhile, so that the queue is not deleted.
	defer func(began time.Time) {
		w.computing.Release(1)
		q.count(1)
		time.AfterFunc(time.Duration(w.cooldown*float64(time.Since(began))), func() {
			release()
			q.leave()
		})
	}(time.Now())
	compute()
	return true
}

// compute runs f in q. It fails if it gets no slot within the timeout of a request.
func (c *call) compute(q *workQueue, f func()) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.requestTimeout())
	defer cancel()
	if !q.run(ctx, f) {
		return c.waitedTooLong()
	}
	return nil
}
