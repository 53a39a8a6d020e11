package workload

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Result is what one call of Play measured. Latencies are those of the requests that succeeded.
//
// A paced load sends its requests on a schedule, at a fixed rate. Its latencies begin when a
// request was due, not when it was sent. So a server that stalls is charged for every request that
// had to wait.
type Result struct {
	// Took lasts until the last answer.
	Took time.Duration
	// All covers the requests of every kind but Progress. Writes covers Put, Update, Create
	// and Delete.
	All, Writes Latency
	// Kinds has the kinds that were sent.
	Kinds map[Kind]Latency
	// Events has the times from sending a write until a watch has its event. Deletions and values
	// of less than 8 bytes are not timed.
	Events Latency
	// Failed counts the requests that failed and the streams of watches that broke. Causes divides
	// them by the text of the error.
	Failed int64
	Causes map[string]int64

	// The rest is zero unless the load is paced.

	// Due counts the requests of the schedule. Missed are those that were never sent, because too
	// many waited before them.
	Due, Missed int64
	// Lateness is how late the generator noticed that a request was due. This part of the latencies
	// is not the servers' doing.
	Lateness Latency
	// Saturated says that the answers did not keep up with the schedule. The latencies then grow
	// with the length of the run.
	Saturated bool
}

// Rate returns the successful requests per second.
func (r Result) Rate() float64 { return float64(r.All.Count) / max(r.Took, 1).Seconds() }

// counters has the counters of one call of Play. It is safe for concurrent use.
type counters struct {
	all, writes, events, lateness histogram
	kinds                         [kinds]histogram
	succeeded, failed             atomic.Int64

	mu     sync.Mutex
	causes map[string]int64
}

func newCounters() *counters { return &counters{causes: map[string]int64{}} }

func (c *counters) succeed(kind Kind, took time.Duration) {
	switch kind {
	case Progress:
		// A request for a watch's progress is counted, but not timed, because a server need not
		// answer it.
		c.kinds[kind].add(0)
		return
	case Put, Update, Create, Delete:
		c.writes.add(took)
	}
	c.kinds[kind].add(took)
	c.all.add(took)
	c.succeeded.Add(1)
}

func (c *counters) fail(cause string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.causes[cause] == 0 && len(c.causes) >= maxCauses {
		cause = "other causes"
	}
	c.causes[cause]++
	c.failed.Add(1)
}

func causeOf(err error) string {
	if status.Code(err) == codes.DeadlineExceeded {
		return "no answer within the timeout" // gRPC has several texts for it
	}
	return status.Convert(err).Message()
}

func (c *counters) result(took time.Duration) Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := Result{
		Took:     took,
		All:      c.all.latency(),
		Writes:   c.writes.latency(),
		Kinds:    map[Kind]Latency{},
		Events:   c.events.latency(),
		Failed:   c.failed.Load(),
		Causes:   maps.Clone(c.causes),
		Lateness: c.lateness.latency(),
	}
	for kind := range kinds {
		if l := c.kinds[kind].latency(); l.Count > 0 {
			r.Kinds[kind] = l
		}
	}
	return r
}
