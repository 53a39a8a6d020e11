package load

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/client"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/history"
	"flotilla/internal/testutil/poll"
)

const (
	defaultRate = 100
	// roundLength is the length of a round, in which a workload records a history of requests. The
	// history is then checked, and the next round begins.
	roundLength = 15 * time.Second
	// requestTimeout bounds most requests.
	requestTimeout = 2 * time.Second
	// refusalTimeout bounds a write that is expected to be refused. It is long enough for a node's
	// answer "no leader", which comes after about three seconds.
	refusalTimeout = 5 * time.Second
	// retryDelay is the delay between two attempts in retry.
	retryDelay = 200 * time.Millisecond
)

// Load is a running load: clients that use a cluster while a test injects faults into it. Its
// methods are safe for concurrent use, but Finish is called once.
//
// Each kind of client is a Workload, and reports what it sees to board. For example, the workload
// Steady reports its writes and reads, and the run fails if an acknowledged write is missing from a
// later read. Package judge has these checks, and calls each a judge.
//
// Start starts the clients. Quiet pauses them, and the load is then "quiet" until Resume. Finish
// stops them, reads back what they wrote, and returns the result of each judge.
type Load struct {
	cfg   Config
	board *judge.Board
	// serial counts the values that the clients have written, so that each value is unique.
	serial atomic.Int64
	// clocks records the periods in which the clock of some node ran fast.
	clocks clocks
	// epochs checks that the epoch of each node never falls.
	epochs epochs

	// running is canceled by stop, when the clients are to stop. ctx is canceled later, by cancel,
	// when even the final reading back is abandoned. tasks has all goroutines of the load.
	running, ctx context.Context
	stop, cancel context.CancelFunc
	tasks        sync.WaitGroup

	// The following fields are set during Start.
	native *client.Client // a client of flotilla's own protocol that asks any node
	// pinned has, for each node, a client like native that reaches only that node.
	pinned      *pool[*client.Client]
	keyspaces   []*keyspace // the long-lived keyspaces
	finalChecks []func()    // what Finish runs once the clients have ended

	mu struct {
		sync.Mutex
		// resumed is nil while the clients run. While the load is quiet, it is the channel that
		// Resume closes.
		resumed chan struct{}
		since   time.Time     // the time of the last Resume
		active  time.Duration // how long the clients ran before the last Quiet
		// outcomes counts the requests of each workload, indexed by history.Outcome.
		outcomes map[string][3]int
	}
	// patientKeyspaces is set while the load starts.
	patientKeyspaces []string
	// rushEnd is when the latest Rush ends, or nil.
	rushEnd atomic.Pointer[time.Time]
}

// workloads has, for each workload, the function that starts it and the judges that check its
// requests. Each of these judges must have had something to check by the end of a run. The judge
// NothingRefused, which checks that no refused write was applied, is not listed. Refusals happen
// only under faults, so that judge may rightly have nothing to check.
var workloads = map[Workload]struct {
	start  func(*Load, context.Context) error
	judges []judge.Name
}{
	Steady:   {(*Load).startSteady, []judge.Name{judge.Fresh, judge.NothingLost, judge.Hashes}},
	SteadyKV: {(*Load).startSteadyKV, []judge.Name{judge.Fresh, judge.NothingLost}},
	Patient:  {(*Load).startPatient, []judge.Name{judge.AppliedOnce}},
	Sleepers: {(*Load).startSleepers, []judge.Name{judge.Fresh, judge.NothingLost, judge.Hashes}},
	Rounds:   {(*Load).startRounds, []judge.Name{judge.Linearizable, judge.Watches}},
	KV:       {(*Load).startKV, []judge.Name{judge.KVLinearizable}},
	Leases:   {(*Load).startLeases, []judge.Name{judge.Leases}},
	Locks:    {(*Load).startLocks, []judge.Name{judge.Locks}},
	Logins:   {(*Load).startLogins, []judge.Name{judge.Rights}},
	Epochs:   {(*Load).startEpochs, []judge.Name{judge.Epoch}},
}

// Start creates the long-lived keyspaces and starts the clients. The cluster must be working. The
// names of the keyspaces depend on cfg.Seed, so any earlier load on the same cluster must have had
// another seed. ctx bounds only the start.
func Start(ctx context.Context, cfg Config) (*Load, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("start the load: %w", err)
	}
	cfg.Rate = cmp.Or(cfg.Rate, defaultRate)
	if len(cfg.Workloads) == 0 {
		cfg.Workloads = cfg.supportedWorkloads()
	}

	l := &Load{cfg: cfg, board: judge.NewBoard(cfg.Dir)}
	l.ctx, l.cancel = context.WithCancel(context.WithoutCancel(ctx))
	l.running, l.stop = context.WithCancel(l.ctx)
	l.pinned = newPool(cfg.Nodes, l.dialPinned)
	l.mu.outcomes = map[string][3]int{}
	for _, w := range cfg.Workloads {
		l.mu.outcomes[string(w)] = [3]int{}
	}

	// The load begins quiet, so no client begins before all are ready.
	l.mu.resumed = make(chan struct{})
	if err := l.start(ctx); err != nil {
		l.Close()
		return nil, fmt.Errorf("start the load: %w", err)
	}
	l.Resume()
	return l, nil
}

func (l *Load) start(ctx context.Context) (err error) {
	// The load can also run against real etcd, which lacks flotilla's own protocol.
	if !l.cfg.Etcd {
		var endpoints []string
		for _, n := range l.cfg.Nodes() {
			endpoints = append(endpoints, n.Native)
		}
		l.native, err = client.Dial(ctx, client.Config{Endpoints: endpoints, TLS: l.cfg.NativeTLS})
		if err != nil {
			return err
		}
	}
	for _, w := range l.cfg.Workloads {
		if err := workloads[w].start(l, ctx); err != nil {
			return fmt.Errorf("%s: %w", w, err)
		}
	}
	return nil
}

// Quiet pauses the clients, so that the cluster's groups become idle and fall asleep. Requests
// under way end within a few seconds, and so do the clients' leases. The workload Epochs keeps
// polling the nodes, which wakes no group.
func (l *Load) Quiet() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.resumed == nil {
		l.mu.resumed = make(chan struct{})
		l.mu.active += time.Since(l.mu.since)
	}
}

// Resume lets the clients continue after Quiet.
func (l *Load) Resume() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.resumed != nil {
		close(l.mu.resumed)
		l.mu.resumed, l.mu.since = nil, time.Now()
	}
}

// Failed returns a channel that is closed at the first violation. A stale answer or a lost write is
// found immediately. A history that is not linearizable is found when its round ends.
func (l *Load) Failed() <-chan struct{} { return l.board.Failed() }

// Violations returns the violations found so far, up to five of each judge.
func (l *Load) Violations() []judge.Violation { return l.board.Violations() }

// Finish stops the clients, judges the last rounds, reads everything back and compares the
// replicas. All of Config.Nodes must be working. Any check that is unfinished when ctx ends counts
// as a violation.
func (l *Load) Finish(ctx context.Context) []judge.Result {
	// If ctx ends before Finish returns, abandon everything that still runs.
	defer context.AfterFunc(ctx, l.cancel)()
	l.Quiet()
	l.stop()
	l.tasks.Wait()
	for _, readBack := range l.finalChecks {
		l.tasks.Go(readBack)
	}

	l.tasks.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	// Judge whether each workload has made enough requests for the time in which it ran.
	stats := judge.LoadStats{Outcomes: l.mu.outcomes, Due: map[string]int{}}
	for _, w := range l.cfg.Workloads {
		stats.Judges = append(stats.Judges, workloads[w].judges...)
		stats.Due[string(w)] = int(l.mu.active.Seconds() * l.rateOf(w))
	}
	l.board.LoadStats(stats)
	return l.board.Results()
}

// Close ends all clients and closes their connections. It is idempotent.
func (l *Load) Close() {
	l.cancel()
	l.tasks.Wait()
	for _, k := range l.keyspaces {
		k.conns.close()
	}
	l.pinned.close()
	if l.native != nil {
		_ = l.native.Close() // Nothing uses the socket any more.
	}
}

// rateOf returns the least number of requests per second that a workload makes while nothing fails,
// or 0 if it has no such rate. Rounds gets two thirds of Config.Rate, and KV the rest.
func (l *Load) rateOf(w Workload) float64 {
	switch w {
	case Rounds:
		return float64(l.cfg.Rate) * 2 / 3
	case KV:
		return float64(l.cfg.Rate) / 3
	case Steady, SteadyKV:
		return float64(time.Second / steadyInterval)
	}
	return 0
}

// pace sleeps for d, and then waits while the load is quiet. The second wait also ends when the
// clients are to stop. pace returns false if ctx has ended.
func (l *Load) pace(ctx context.Context, d time.Duration) bool {
	testbed.Sleep(ctx, d)
	l.mu.Lock()
	resumed := l.mu.resumed
	l.mu.Unlock()
	if resumed != nil {
		select {
		case <-resumed:
		case <-ctx.Done():
		case <-l.running.Done():
		}
	}
	return ctx.Err() == nil
}

// awaitRound waits for the length of a round, or until the clients are to stop. It counts the time
// in steps of a second, and pace blocks while the load is quiet. So a quiet period counts as one
// step, and the round lasts across it.
func (l *Load) awaitRound() {
	for left := roundLength; left > 0 && l.pace(l.running, time.Second); left -= time.Second {
	}
}

// retry calls try, with the given timeout for each call, until it succeeds or ctx ends. It returns
// the last error.
func retry(ctx context.Context, timeout time.Duration, try func(context.Context) error) error {
	return poll.Every(retryDelay).Retry(ctx, func(ctx context.Context) error {
		attempt, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return try(attempt)
	})
}

// request calls send to make one request, counts the outcome, and reports it to Config.Sample. The
// caller has set those fields of s that are known before the request. The request is not cut short
// when the clients are to stop, because its outcome would then be unknown.
func (l *Load) request(s Sample, timeout time.Duration, send func(context.Context) error) (history.Outcome, error) {
	ctx, cancel := context.WithTimeout(l.ctx, timeout)
	defer cancel()
	s.Begin = time.Now()
	err := send(ctx)
	s.Latency, s.Outcome = time.Since(s.Begin), outcomeOf(err, s.Write)
	s.Err = err
	l.mu.Lock()
	counts := l.mu.outcomes[string(s.Workload)]
	counts[s.Outcome]++
	l.mu.outcomes[string(s.Workload)] = counts
	l.mu.Unlock()
	if l.cfg.Sample != nil {
		l.cfg.Sample(s)
	}
	return s.Outcome, err
}

// uniqueValue returns a value that no other write of the run has. If values repeated, a stale read
// would often look right.
func (l *Load) uniqueValue() string { return "v" + strconv.FormatInt(l.serial.Add(1), 10) }

// uniqueName adds a suffix to the name of a keyspace or of a prefix of keys, so that a load with
// another seed does not use the same name.
func (l *Load) uniqueName(name string) string {
	// The suffix is 20 bits that depend only on the seed, so it is the same at every call.
	return fmt.Sprintf("%s-%05x", name, l.random("names").Uint32()>>12)
}

// random returns a new random number generator for the client with the given name. Its numbers
// depend only on the load's seed and on that name.
func (l *Load) random(name ...any) *rand.Rand {
	h := fnv.New64a()
	_, _ = fmt.Fprintln(h, name...) // Writing to a hash never fails.
	return rand.New(rand.NewPCG(l.cfg.Seed, h.Sum64()))
}

// anyNode returns one of the current members.
func (l *Load) anyNode(r *rand.Rand) Node { return pick(r, l.cfg.Nodes()) }

// nodeAfter returns the node that follows n in nodes. It returns the first node if n is the last,
// or is not in the list.
func nodeAfter(nodes []Node, n Node) Node {
	return nodes[(slices.Index(nodes, n)+1)%len(nodes)]
}

func pick[T any](r *rand.Rand, list []T) T { return list[r.IntN(len(list))] }

// jitter returns a random duration whose mean is d.
func jitter(r *rand.Rand, d time.Duration) time.Duration {
	return d/2 + time.Duration(r.Int64N(int64(d)+1))
}

// pauseFor returns the mean pause between one client's requests, if that many clients share a rate.
func pauseFor(clients int, rate float64) time.Duration {
	return time.Duration(float64(clients) / rate * float64(time.Second))
}
