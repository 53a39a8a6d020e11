package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"flotilla/internal/util/syncutil"
)

var (
	// ErrNoQuota means that the load would make a tenant's database grow by more than
	// Tenant.MaxGrowth.
	ErrNoQuota = errors.New("the load would exceed its write limit")
	// ErrWrong means that an answer or an event contradicts the acknowledged writes.
	ErrWrong = errors.New("wrong answer")
)

// Conn carries calls to one tenant, many at a time. It must not repeat a write that may have been
// applied. A *grpc.ClientConn is such a Conn, and so is the ActiveConnection of etcd's client.
type Conn = grpc.ClientConnInterface

// Tenant is one target of the load: a keyspace or an etcd.
type Tenant struct {
	// Name appears in errors.
	Name  string
	Conns []Conn
	// Subprefix is appended to Config.Prefix in this tenant's keys. If two tenants may be the same
	// database, they need different ones.
	Subprefix string
	// MaxGrowth bounds the bytes by which the load may make the tenant's database grow. The load
	// estimates that growth itself, and errs on the high side. Zero means no bound.
	MaxGrowth int64
}

// Config describes a load. Its Mix says what each tenant gets: how many keys and watches it has,
// and which kinds of requests are sent to it, each at its own rate. To "play" a mix is to send
// those requests.
type Config struct {
	Mix Mix
	// Prefix begins every key. Nothing else may be stored below it.
	Prefix string
	// If Paced is true, the requests are sent on a schedule, at the rates of the mix. Otherwise the
	// load runs at full speed: each client sends its next request when it has the answer to the
	// last. At full speed, if there are as many clients as tenants, each client stays with
	// one tenant.
	Paced bool
	// Clients is the number of clients. Each makes one request at a time, so it bounds the requests
	// under way. At full speed it is the number for all tenants together, and in a paced load the
	// number for each tenant. Zero means 64.
	Clients int
	// Timeout bounds one request, and also how long a request waits for a free client. Zero means
	// 10 s.
	Timeout time.Duration
	// Seed chooses the offsets in time at which the requests of a paced load begin. Equal seeds
	// give equal schedules.
	Seed uint64
}

// Load plays a mix of requests for a set of tenants. Prepare stores the keys and opens the watches.
// Play sends requests and measures them. Check then compares the keys and events with the writes
// that were acknowledged. Only Counts may be called concurrently with other methods.
type Load struct {
	cfg      Config
	tenants  []*tenant
	created  time.Time
	schedule schedule
	counters atomic.Pointer[counters]
	stored   atomic.Int64

	ctx      context.Context // of the streams
	cancel   context.CancelFunc
	watching sync.WaitGroup
}

// New checks the configuration, and that the keys of the mix fit within each tenant's MaxGrowth. It
// sends nothing.
func New(cfg Config, tenants []Tenant) (*Load, error) {
	if err := cfg.Mix.Validate(); err != nil {
		return nil, err
	}
	if len(tenants) == 0 || cfg.Prefix == "" || cfg.Clients < 0 || (!cfg.Paced && len(cfg.Mix.Requests) == 0) {
		return nil, errors.New("a load needs tenants, a prefix, clients, and at full speed a request")
	}

	cfg.Clients = cmp.Or(cfg.Clients, defaultClients)
	cfg.Timeout = cmp.Or(cfg.Timeout, defaultTimeout)
	cfg.Mix.Resources = cmp.Or(cfg.Mix.Resources, cfg.Mix.Watches, 1)
	l := &Load{cfg: cfg, created: time.Now()}
	for _, given := range tenants {
		if len(given.Conns) == 0 {
			return nil, fmt.Errorf("%s has no connection", given.Name)
		}
		t := newTenant(l, given)
		// Count the keys that Prepare will store against the tenant's MaxGrowth.
		if err := t.chargeGrowth(cfg.Mix.Keys, cfg.Mix.ValueBytes); err != nil {
			return nil, err
		}
		l.tenants = append(l.tenants, t)
	}

	l.schedule = newSchedule(cfg, len(tenants))
	l.counters.Store(newCounters())
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l, nil
}

// Prepare uses every connection once, stores the keys and opens the watches. It must be called if
// the mix has watches, or if Check will be called. Any other load may skip it, and play on keys
// that are there already.
func (l *Load) Prepare(ctx context.Context) error { return l.forTenants(ctx, (*tenant).prepare) }

// Play sends requests for the duration d, and waits for their answers. A further call continues the
// schedule, so a first call can serve as a warmup.
//
// A request that fails is counted in the result, and is no error of Play. Play ends early only with
// ErrNoQuota or the error of ctx, and the result then covers the time until that end. Even then
// Play waits for the requests under way, so that none is applied after the caller has removed
// the keys.
func (l *Load) Play(ctx context.Context, d time.Duration) (Result, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	r := &round{Load: l, counts: newCounters(), began: time.Now(), length: d, stop: stop}
	l.counters.Store(r.counts)
	play := r.atFullSpeed
	if l.cfg.Paced {
		play = r.paced
	}
	return play(ctx), context.Cause(ctx)
}

// Counts reports the progress of the load. stored is the number of keys that Prepare has stored,
// plus the leases that were granted for requests of the kind KeepAlive. succeeded and failed count
// the requests of the latest call of Play so far.
func (l *Load) Counts() (stored, succeeded, failed int64) {
	t := l.counters.Load()
	return l.stored.Load(), t.succeeded.Load(), t.failed.Load()
}

// Close ends the streams of watches and leases.
func (l *Load) Close() {
	l.cancel()
	l.watching.Wait()
}

func (l *Load) forTenants(ctx context.Context, do func(*tenant, context.Context) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(tenantsAtOnce)
	for _, t := range l.tenants {
		group.Go(func() error {
			if err := do(t, ctx); err != nil {
				return fmt.Errorf("%s: %w", t.Name, err)
			}
			return nil
		})
	}
	return group.Wait()
}

// round holds the state of one call of Play. Calling stop ends that call early, with an error.
type round struct {
	*Load
	counts  *counters
	began   time.Time
	length  time.Duration
	stop    context.CancelCauseFunc
	clients sync.WaitGroup
}

// atFullSpeed plays one round without a schedule. Each client picks a random request, weighted by
// the rates of the mix, and sends it as soon as it has the answer to the last one. The clients go
// through the tenants in turn.
func (r *round) atFullSpeed(ctx context.Context) Result {
	rate := r.cfg.Mix.Rate()
	for client := range r.cfg.Clients {
		r.clients.Go(func() {
			for turn := client; ctx.Err() == nil && time.Since(r.began) < r.length; turn += r.cfg.Clients {
				t := r.tenants[turn%len(r.tenants)]
				request := r.cfg.Mix.pick(rate * rand.Float64())
				if !r.send(ctx, t, request, time.Now()) {
					_ = syncutil.Sleep(ctx, failureBackoff) // the loop checks ctx
				}
			}
		})
	}
	r.clients.Wait()
	return r.counts.result(time.Since(r.began))
}

// send makes one request, counts it, and reports whether it succeeded. Its latency is measured from
// due, the time at which it should have been sent. The request is not cancelled with ctx, so that
// its outcome is known when Play returns.
func (r *round) send(ctx context.Context, t *tenant, request *Request, due time.Time) bool {
	kind, err := t.send(context.WithoutCancel(ctx), request)
	switch {
	case err == nil:
		r.counts.succeed(kind, time.Since(due))
	case errors.Is(err, ErrNoQuota):
		r.stop(err)
	case errors.Is(err, ErrWrong):
		r.counts.fail(ErrWrong.Error()) // Check has the details
	default:
		r.counts.fail(causeOf(err))
	}
	return err == nil
}
