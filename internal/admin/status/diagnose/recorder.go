package diagnose

import (
	"context"
	"hash/maphash"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"flotilla/internal/util/budget"
	"flotilla/internal/util/syncutil"
)

// Config configures a Recorder.
type Config struct {
	// Memory is the reservation to which the memory of all tables is charged. Together they take at
	// most MaxBytes.
	Memory   *budget.Reservation
	MaxBytes int64
	// Log is where slow requests are logged. If LogNoKeys is set, their ranges of keys are omitted.
	Log       *slog.Logger
	LogNoKeys bool
}

// Recorder keeps track of who uses a node's keyspaces, for diagnosis. Each keyspace has a Table,
// with records of its recent clients and slow requests. The Recorder holds what all tables of the
// node share: a limit on memory, the log, and the one timer that expires old records. A table is
// registered with the Recorder when it gets its first record, and unregistered when it has none
// left. A Recorder is safe for concurrent use.
type Recorder struct {
	cfg     Config
	started time.Time
	seed    maphash.Seed
	// logLines limits the rate at which the node logs slow requests.
	logLines *rate.Limiter
	// used is the memory of all tables in bytes, and slow counts the slow requests.
	used atomic.Int64
	slow atomic.Int64
	// registered is signalled when a table registers, and wakes Run.
	registered chan struct{}

	mu sync.Mutex
	// tables are those that have records.
	tables map[*Table]struct{}
}

// NewRecorder returns a Recorder. The caller must call Run.
func NewRecorder(cfg Config) *Recorder {
	return &Recorder{
		cfg:        cfg,
		started:    time.Now(),
		seed:       maphash.MakeSeed(),
		logLines:   rate.NewLimiter(rate.Every(nodeLogInterval), nodeLogBurst),
		registered: make(chan struct{}, 1),
		tables:     map[*Table]struct{}{},
	}
}

// NewTable returns an empty table for a keyspace. It needs no closing.
func (r *Recorder) NewTable(keyspace string) *Table {
	return &Table{recorder: r, keyspace: keyspace}
}

// SlowRequests returns the number of slow requests so far, including those that were neither kept
// nor logged.
func (r *Recorder) SlowRequests() int64 { return r.slow.Load() }

// Run frees expired records until ctx ends. While there are no records, it has no timer.
func (r *Recorder) Run(ctx context.Context) {
	for {
		for r.dropExpired() {
			if syncutil.Sleep(ctx, time.Minute) != nil {
				return
			}
		}
		select {
		case <-r.registered:
		case <-ctx.Done():
			return
		}
	}
}

// dropExpired drops the expired records of all tables, and reports whether any table had records.
func (r *Recorder) dropExpired() bool {
	r.mu.Lock()
	tables := slices.Collect(maps.Keys(r.tables))
	r.mu.Unlock()
	now := time.Now()
	for _, t := range tables {
		t.dropExpired(now)
	}
	return len(tables) > 0
}

func (r *Recorder) register(t *Table) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tables[t] = struct{}{}
	select {
	case r.registered <- struct{}{}:
	default:
	}
}

func (r *Recorder) unregister(t *Table) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.tables, t)
}

// minuteOf returns the number of whole minutes from the Recorder's start until t.
func (r *Recorder) minuteOf(t time.Time) int64 {
	return int64(max(t.Sub(r.started), 0) / time.Minute)
}

// reserve reserves additional bytes for a table, and reports whether they fit into MaxBytes.
// reserved is what the table already has. The bytes are also charged to the node's memory budget.
// That budget is not allowed to refuse them, because the records are needed most when a client has
// used it up.
func (r *Recorder) reserve(bytes, reserved int64) bool {
	limit := r.cfg.MaxBytes
	// A large table may grow only while half of MaxBytes is free, which leaves memory for other
	// keyspaces.
	if reserved+bytes > smallTableMemory {
		limit /= 2
	}
	for used := r.used.Load(); used+bytes <= limit; used = r.used.Load() {
		if r.used.CompareAndSwap(used, used+bytes) {
			r.cfg.Memory.Count(bytes)
			return true
		}
	}
	return false
}

func (r *Recorder) release(bytes int64) {
	if bytes > 0 {
		// Split the bytes off the reservation, and return them to the budget.
		r.cfg.Memory.Split(bytes).Close()
		r.used.Add(-bytes)
	}
}
