package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/workload"
	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/syncutil"

	"golang.org/x/sync/errgroup"
)

// cleanUpTimeout is the minimum timeout of a cleanup request. A short --timeout must not leave keys
// or keyspaces behind.
const cleanUpTimeout = 30 * time.Second

// loadRun is one run of "bench keyspaces" or "bench etcd". The embedded loadPlan has the values of
// the command's flags. A tenant is one keyspace or etcd under load. The tenants are either
// temporary keyspaces, which the run creates and deletes, or existing ones. The command calls
// execute with a function that sets the tenants up and calls measure.
//
// Existing tenants may hold somebody's data, so a run keeps these rules:
//   - It writes only below a prefix that it has seen empty.
//   - It uses only a part of the free quota.
//   - It compacts an existing tenant only if it is told to.
//   - However it ends, it removes what it has created, or says what is left.
//
// Removing the keys does not remove their history, which takes up quota until the next compaction.
// The run tells the user so, both before it writes and at its end.
type loadRun struct {
	loadPlan
	sh *shell.Shell
	// tenantKind is the word for a tenant in messages: "keyspace" or "etcd".
	tenantKind string
	tenants    []*tenant
	// temporary says that the run creates its own keyspaces.
	temporary bool
	// meter reads the servers' CPU time and memory from their metrics.
	meter    serverMeter
	progress *progress.Progress

	notes []string
	// leavesHistory says that the run has begun to write to existing tenants.
	leavesHistory bool
	// result is nil until something was measured.
	result *loadResult
	// cleanupErr says which keys or keyspaces could not be removed, or nil.
	cleanupErr *exit.Error
}

func newLoadRun(sh *shell.Shell, plan loadPlan, tenantKind string) *loadRun {
	b := &loadRun{loadPlan: plan, sh: sh, tenantKind: tenantKind, progress: sh.Progress()}
	for _, url := range plan.metricsURLs {
		b.meter.add(url)
	}
	return b
}

func (b *loadRun) addNote(format string, args ...any) {
	b.notes = append(b.notes, fmt.Sprintf(format, args...))
}

// execute runs work until it ends or a signal comes, prints whatever was measured, and returns the
// error that decides the exit code.
func (b *loadRun) execute(ctx context.Context, work func(context.Context) error) error {
	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	// Neither a closed terminal (SIGHUP) nor a closed pipe (SIGPIPE) may end the process before it
	// has cleaned up. So SIGHUP only cancels ctx, and SIGPIPE is caught and ignored. A closed pipe
	// is likely, because Ctrl-C also ends the reader in "flotilla bench | tee".
	if !signal.Ignored(syscall.SIGHUP) {
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}

	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE)
	err := work(ctx)
	signal.Stop(brokenPipe)
	// After a signal, report the interruption in place of work's error. The exception is a wrong
	// answer from a server (ErrWrong), which must not be hidden.
	if ctx.Err() != nil && !errors.Is(err, workload.ErrWrong) {
		err = exit.OrInterrupted(ctx, ctx.Err())
	} else {
		err = b.classifyError(err)
	}
	return b.withCleanupError(b.printResult(err))
}

// printResult prints what was measured, if anything, and how much history the run has left. It
// returns runErr, or else an error of the printing, or else the failure that the result shows.
func (b *loadRun) printResult(runErr error) error {
	r := b.result
	if r == nil {
		if b.leavesHistory {
			b.sh.PrintNotes([]string{escape.Line(b.historyNoteAfterRun())})
		}
		return runErr
	}

	if b.leavesHistory {
		b.addNote("%s", b.historyNoteAfterRun())
	}
	r.Notes = b.notes
	printErr := b.sh.Show(b.mode, b.text(r), r)
	return cmp.Or(runErr, printErr, r.failure())
}

// withCleanupError combines err, which may be nil, with the error that says what was left behind.
// If there are both, err decides the exit code.
func (b *loadRun) withCleanupError(err error) error {
	if b.cleanupErr == nil {
		return err
	}
	if err != nil {
		b.cleanupErr.Code = exit.Classify(err).Code
		b.cleanupErr.Err = fmt.Errorf("%w\n%w", err, b.cleanupErr.Err)
	}
	return b.cleanupErr
}

// measure connects to the tenants, which must exist. It then stores the keys, warms up, measures,
// and checks the keys and events.
func (b *loadRun) measure(ctx context.Context) error {
	if !b.temporary {
		defer b.cleanUp(ctx, "removing keys", b.removeKeys)
	}
	defer b.closeConnections()

	// Read the metrics once now. If a server's metrics are unreachable, the wait for the timeout
	// then comes before the warmup, and not between it and the measurement.
	b.meter.read(ctx)
	if err := b.forTenants(ctx, "connecting", b.connect); err != nil {
		return err
	}

	load, err := b.newLoad()
	if err != nil {
		return err
	}
	defer load.Close()

	if err := b.storeKeys(ctx, load); err != nil {
		return err
	}
	warm, err := b.runPhase(ctx, load, "warming up", b.warmup)
	if err != nil {
		return err
	}
	if warm.Failed > 0 {
		b.addNote("errors during the warmup, which are not counted: %d", warm.Failed)
	}
	return b.measureAndCheck(ctx, load)
}

// storeKeys writes the initial keys. From here on, every tenant needs a cleanup.
func (b *loadRun) storeKeys(ctx context.Context, load *workload.Load) (err error) {
	for _, t := range b.tenants {
		t.needsCleanup = true
	}
	b.leavesHistory = !b.temporary
	if b.leavesHistory {
		b.sh.PrintNotes([]string{escape.Line(b.historyWarningBeforeRun())})
	}

	state := func() string {
		stored, _, _ := load.Counts()
		return fmt.Sprintf("storing keys: %d of %d", stored, int64(b.Mix.Keys)*int64(len(b.tenants)))
	}
	b.withProgress(state, func() { err = load.Prepare(ctx) })
	return err
}

// measureAndCheck plays the load for the measurement, and then checks the keys and events. It sets
// b.result, even if it returns an error.
func (b *loadRun) measureAndCheck(ctx context.Context, load *workload.Load) (err error) {
	b.meter.read(ctx)
	ownCPU := runtimeutil.OwnCPUTime()
	measured, measureErr := b.runPhase(ctx, load, "measuring", b.duration)
	ownCPU = runtimeutil.OwnCPUTime() - ownCPU
	// Even after a signal, read the servers' metrics, so that the result covers what was measured.
	b.meter.read(context.WithoutCancel(ctx))
	b.result = b.summarize(measured, ownCPU)
	b.withProgress(func() string { return "checking keys and events" }, func() {
		err = b.result.Check.run(ctx, load)
	})
	return cmp.Or(err, measureErr)
}

// newLoad builds the workload. For existing tenants it limits how many bytes the load may add
// (MaxGrowth), and leaves out compactions unless --compact is given.
func (b *loadRun) newLoad() (*workload.Load, error) {
	if b.hasCompactions() && !b.temporary && !b.mayCompact {
		b.Mix = b.Mix.Without(workload.Compact)
		b.addNote("the compactions of this load were left out; --compact sends them")
	}

	// sharing counts the tenants by cluster id. Tenants with the same id may be one etcd, with
	// one quota.
	sharing := map[uint64]int64{}
	for _, t := range b.tenants {
		sharing[t.clusterID]++
	}
	if len(sharing) < len(b.tenants) {
		b.addNote("some tenants have the same cluster id; if they are members of one etcd, put commas between them")
	}

	tenants := make([]workload.Tenant, len(b.tenants))
	for i, t := range b.tenants {
		tenants[i] = workload.Tenant{Name: t.name, MaxGrowth: b.maxGrowth}
		if !b.temporary && b.maxGrowth == 0 {
			// Use half of the free quota, divided among the tenants that may share it. Use at least
			// 1, because 0 means no limit.
			tenants[i].MaxGrowth = max(t.freeQuota/2/sharing[t.clusterID], 1)
		}
		// Tenants with the same cluster id are not refused, because separate etcds can have the
		// same id. But two tenants in one etcd would overwrite each other's keys, so give each its
		// own prefix.
		if sharing[t.clusterID] > 1 {
			tenants[i].Subprefix = fmt.Sprintf("%d/", i+1)
		}
		for _, conn := range t.conns {
			tenants[i].Conns = append(tenants[i].Conns, conn)
		}
	}
	return workload.New(b.Config, tenants)
}

// runPhase plays the load for the duration d, and shows its progress under the name step.
func (b *loadRun) runPhase(
	ctx context.Context,
	load *workload.Load,
	step string,
	d time.Duration,
) (r workload.Result, err error) {
	began := time.Now()
	b.withProgress(func() string {
		if ctx.Err() != nil {
			return fmt.Sprintf("stopping: waiting up to %v for the requests under way", b.Timeout)
		}
		_, succeeded, failed := load.Counts()
		took := time.Since(began)
		return fmt.Sprintf("%s: %v of %v, %.0f ops/s, %d errors",
			step, took.Round(time.Second), d, float64(succeeded)/took.Seconds(), failed)
	}, func() { r, err = load.Play(ctx, d) })
	return r, err
}

func (b *loadRun) closeConnections() {
	var closing sync.WaitGroup // Close in parallel, because each Close may wait for a hung server.
	for _, t := range b.tenants {
		for _, conn := range t.conns {
			// A failed Close does not affect the result.
			closing.Go(func() { _ = conn.Close() })
		}
	}
	closing.Wait()
}

// cleanUp calls remove for each tenant that needs it, even after a signal. A second signal stops
// the cleanup.
func (b *loadRun) cleanUp(ctx context.Context, step string, remove func(context.Context, *tenant) error) {
	if ctx.Err() != nil {
		// Wrappers such as timeout and sudo deliver one signal twice. Wait a moment before
		// listening again, so that the duplicate does not stop the cleanup.
		_ = syncutil.Sleep(context.WithoutCancel(ctx), etcdclient.RetryBackoff)
		b.progress.Step(step + "; interrupt again to leave them")
	}

	ctx, stop := shell.UntilSignal(context.WithoutCancel(ctx))
	defer stop()
	var failure atomic.Pointer[error]
	var consecutiveFailures atomic.Int64
	// One failure does not stop the cleanup of the other tenants.
	_ = b.forTenants(ctx, step, func(ctx context.Context, t *tenant) error {
		// Skip a tenant that has nothing to remove. If the tenants are keyspaces, also give up
		// after many failures in a row. Keyspaces are all in one cluster, which is then probably
		// gone, and waiting for a timeout for each of a thousand would take a quarter of an hour.
		if !t.needsCleanup || (b.tenantKind == "keyspace" && consecutiveFailures.Load() >= connect.MaxParallel) {
			return nil
		}
		if err := remove(ctx, t); err != nil {
			failure.CompareAndSwap(nil, &err)
			consecutiveFailures.Add(1)
		} else {
			t.needsCleanup = false
			consecutiveFailures.Store(0)
		}
		return nil
	})
	cause := context.Cause(ctx)
	if first := failure.Load(); first != nil {
		cause = *first
	}
	b.cleanupErr = b.leftoverError(cause)
}

// forTenants runs do for each tenant, several at a time, and shows the progress under the name
// step. After a failure it starts no more calls.
func (b *loadRun) forTenants(ctx context.Context, step string, do func(context.Context, *tenant) error) (err error) {
	var done atomic.Int64
	b.withProgress(func() string { return fmt.Sprintf("%s: %d of %d", step, done.Load(), len(b.tenants)) }, func() {
		running, ctx := errgroup.WithContext(ctx)
		running.SetLimit(connect.MaxParallel)
		for _, t := range b.tenants {
			running.Go(func() error {
				if ctx.Err() != nil {
					return ctx.Err()
				}
				defer done.Add(1)
				return do(ctx, t)
			})
		}
		err = running.Wait()
	})
	return err
}

// withProgress runs work, and meanwhile shows the text that state returns, once a second.
func (b *loadRun) withProgress(state func() string, work func()) {
	working, done := context.WithCancel(context.Background())
	var shown sync.WaitGroup
	shown.Go(func() {
		for syncutil.Sleep(working, time.Second) == nil {
			b.progress.Working(state())
		}
		b.progress.End()
	})
	work()
	done()
	shown.Wait()
}
