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

// timer is one line of the mix at one tenant. next counts from the beginning of the round.
type timer struct {
	next, period time.Duration
	tenant       int
	request      *Request
}

// schedule is a heap with the earliest timer first.
type schedule []timer

// newSchedule gives each timer a random phase, as independent tenants have. Tenants in step would
// let a server batch their writes.
func newSchedule(cfg Config, tenants int) (s schedule) {
	seeds := rand.NewPCG(cfg.Seed, 0)
	for tenant := range tenants {
		// so a mix without its last line keeps the other phases
		random := rand.New(rand.NewPCG(seeds.Uint64(), seeds.Uint64()))
		for i, r := range cfg.Mix.Requests {
			period := float64(time.Second) / r.Rate
			s = append(s, timer{
				time.Duration(period * random.Float64()),
				time.Duration(period),
				tenant,
				&cfg.Mix.Requests[i],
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

// pacer hands the requests that are due to the clients of their tenant. It never waits for one, so
// a slow tenant delays no other.
type pacer struct {
	*round
	backlogs     []backlog // by tenant
	open, missed atomic.Int64
}

// backlog has the requests of a tenant that wait for a client. If any waits, a client runs.
type backlog struct {
	mu      sync.Mutex
	waiting []dueRequest
	clients int
}

type dueRequest struct {
	*Request
	at time.Time
}

func (r *round) paced(ctx context.Context) Result {
	p := pacer{round: r, backlogs: make([]backlog, len(r.tenants))}
	var due int64
	for ; len(r.schedule) > 0 && r.schedule[0].next < r.length; due++ {
		b := &r.schedule[0]
		at := r.began.Add(b.next)
		if wait := time.Until(at); ctx.Err() != nil || wait > 0 && syncutil.Sleep(ctx, wait) != nil {
			break
		}
		r.counts.lateness.add(time.Since(at))
		p.offer(ctx, b.tenant, dueRequest{b.request, at})
		b.next += b.period
		heap.Fix(&r.schedule, 0)
	}

	_ = syncutil.Sleep(ctx, r.length-time.Since(r.began)) // Play checks ctx
	played := min(time.Since(r.began), r.length)
	open := p.open.Load()
	for i := range r.schedule {
		r.schedule[i].next -= played
	}

	r.clients.Wait()
	result := r.counts.result(time.Since(r.began))
	result.Due, result.Missed = due, p.missed.Load()
	// Some requests are always under way at the end, and one of them may be slow. A backlog is both
	// large and slow to drain.
	result.Saturated = result.Missed > 0 || open > max(due/50, 10) && result.Took-played > played/50
	return result
}

func (p *pacer) offer(ctx context.Context, tenant int, request dueRequest) {
	b := &p.backlogs[tenant]
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.waiting) > maxBacklog/len(p.backlogs) {
		p.missed.Add(1)
		return
	}
	p.open.Add(1)
	b.waiting = append(b.waiting, request)
	if b.clients < p.cfg.Clients {
		b.clients++
		p.clients.Go(func() { p.drain(ctx, tenant) })
	}
}

func (p *pacer) drain(ctx context.Context, tenant int) {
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
		p.open.Add(-1)
	}
}

// take returns the oldest request. If there is none, the calling client must end.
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
