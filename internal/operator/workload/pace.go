package workload

import (
	"container/heap"
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
)

// This file sends requests at fixed rates, however slow the server is: a request with a rate of 10
// becomes due every 100 ms for each tenant, even if the last one has no answer yet. A round, which
// is one call of Load.Play, works like this:
//
//  1. paced waits for the earliest timer, and adds its request to the tenant's backlog (enqueue).
//  2. The tenant's clients, which are goroutines, take requests from the backlog and send them
//     (runClient).
//  3. If the server cannot keep up, the backlogs grow, and the round is reported as saturated.

// timer schedules one kind of request for one tenant. next is when the request is due, counted from
// the beginning of the round, and period is the time between two such requests.
type timer struct {
	next, period time.Duration
	tenant       int
	request      *Request
}

// schedule is a heap with the earliest timer first.
type schedule []timer

// newSchedule returns a timer for each tenant and each kind of request. Each timer starts at a
// random point of its period, as it would with independent tenants. If the tenants sent their
// requests at the same moments, a server could batch their writes.
func newSchedule(cfg Config, tenants int) (s schedule) {
	seeds := rand.NewPCG(cfg.Seed, 0)
	for tenant := range tenants {
		// Each tenant has its own random generator. With a shared one, removing the last kind of
		// request from the mix would change the start times of all later tenants.
		random := rand.New(rand.NewPCG(seeds.Uint64(), seeds.Uint64()))
		for i, r := range cfg.Mix.Requests {
			period := float64(time.Second) / r.Rate
			s = append(s, timer{
				next:    time.Duration(period * random.Float64()),
				period:  time.Duration(period),
				tenant:  tenant,
				request: &cfg.Mix.Requests[i],
			})
		}
	}
	heap.Init(&s)
	return s
}

func (s schedule) Len() int           { return len(s) }
func (s schedule) Less(i, j int) bool { return s[i].next < s[j].next }
func (s schedule) Swap(i, j int)      { s[i], s[j] = s[j], s[i] }
func (s schedule) Push(any)           { panic("a schedule does not grow") }
func (s schedule) Pop() any           { panic("a schedule does not shrink") }

// pacer hands the requests that are due to the clients of their tenant. A client is a goroutine
// that sends one request at a time. The pacer never waits for a client, so a slow tenant delays
// no other.
type pacer struct {
	*round
	backlogs []backlog // by tenant
	// outstanding counts the requests that are queued or under way. missed counts those that were
	// dropped, because the queue was full or they had waited too long.
	outstanding, missed atomic.Int64
}

// backlog has the requests of a tenant that wait for a client. clients counts the tenant's running
// clients. It is at least 1 while a request waits.
type backlog struct {
	mu      sync.Mutex
	waiting []dueRequest
	clients int
}

// dueRequest is a request together with the time at which it was due.
type dueRequest struct {
	*Request
	at time.Time
}

// paced runs one round, in which requests are sent at the rates of the mix.
func (r *round) paced(ctx context.Context) Result {
	p := pacer{round: r, backlogs: make([]backlog, len(r.tenants))}
	var due int64
	// Take the earliest timer, sleep until it is due, queue its request, and advance the timer by
	// one period. due counts the requests. lateness records how late this loop itself was.
	for ; len(r.schedule) > 0 && r.schedule[0].next < r.length; due++ {
		first := &r.schedule[0]
		at := r.began.Add(first.next)
		if wait := time.Until(at); ctx.Err() != nil || (wait > 0 && syncutil.Sleep(ctx, wait) != nil) {
			break
		}
		r.counts.lateness.add(time.Since(at))
		p.enqueue(ctx, first.tenant, dueRequest{first.request, at})
		first.next += first.period
		heap.Fix(&r.schedule, 0)
	}

	_ = syncutil.Sleep(ctx, r.length-time.Since(r.began)) // the caller, Play, checks ctx
	played := min(time.Since(r.began), r.length)
	open := p.outstanding.Load()
	// Shift the timers, so that the next round continues the schedule where this round ends.
	for i := range r.schedule {
		r.schedule[i].next -= played
	}

	r.clients.Wait()
	result := r.counts.result(time.Since(r.began))
	result.Due, result.Missed = due, p.missed.Load()
	// Some requests are always under way at the end, and one of them may be slow. So the backlog
	// shows saturation only if it is both large (over 2% of the requests, and over 10) and slow to
	// drain (over 2% of the time).
	largeBacklog := open > max(due/50, 10)
	slowToDrain := result.Took-played > played/50
	result.Saturated = result.Missed > 0 || (largeBacklog && slowToDrain)
	return result
}

// enqueue queues a request for a tenant, and starts another client if the tenant may have one. If
// the queue is full, the request counts as missed.
func (p *pacer) enqueue(ctx context.Context, tenant int, request dueRequest) {
	b := &p.backlogs[tenant]
	b.mu.Lock()
	defer b.mu.Unlock()
	// Each tenant has an equal share of maxBacklog.
	if len(b.waiting) > maxBacklog/len(p.backlogs) {
		p.missed.Add(1)
		return
	}
	p.outstanding.Add(1)
	b.waiting = append(b.waiting, request)
	if b.clients < p.cfg.Clients {
		b.clients++
		p.clients.Go(func() { p.runClient(ctx, tenant) })
	}
}

// runClient is the goroutine of one client. It sends the tenant's waiting requests until there are
// none.
func (p *pacer) runClient(ctx context.Context, tenant int) {
	for ctx.Err() == nil {
		request, ok := p.backlogs[tenant].take()
		if !ok {
			return
		}
		if time.Since(request.at) > p.cfg.Timeout {
			p.missed.Add(1)
		} else {
			p.send(ctx, p.tenants[tenant], request.Request, request.at)
		}
		p.outstanding.Add(-1)
	}
}

// take removes and returns the oldest request. If there is none, it counts the calling client as
// ended, and that client must return.
func (b *backlog) take() (request dueRequest, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.waiting) == 0 {
		b.clients--
		return request, false
	}
	request, b.waiting = b.waiting[0], b.waiting[1:]
	return request, true
}
