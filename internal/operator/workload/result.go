package workload

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Result holds the measurements of one call of Load.Play, which sends a load of requests to the
// servers for some time. The latencies are those of the requests that succeeded.
//
// A paced load sends its requests on a schedule, at a fixed rate. Its latencies count from the time
// at which a request was due, not from when it was sent. So if a server stalls, the delay of every
// request that had to wait is included.
type Result struct {
	// Took is the time from the start until the last answer.
	Took time.Duration
	// All is the latency of the requests of every kind except Progress, which asks for a watch's
	// progress. Writes is that of the kinds Put, Update, Create and Delete.
	All, Writes Latency
	// Kinds has the latency of each kind of request that was sent.
	Kinds map[Kind]Latency
	// Events is the latency from sending a write until a watch has received its event. Deletions,
	// and writes of values shorter than 8 bytes, are not timed.
	Events Latency
	// Failed counts the requests that failed and the watch streams that broke. Causes has the same
	// count, broken down by the text of the error.
	Failed int64
	Causes map[string]int64

	// The following fields are zero unless the load is paced.

	// Due counts the requests on the schedule. Missed counts those that were never sent, because
	// too many earlier ones were still waiting.
	Due, Missed int64
	// Lateness is the delay with which the load's generator noticed that a request was due. This
	// part of the latencies is not caused by the servers.
	Lateness Latency
	// Saturated says that the answers did not keep up with the schedule. The latencies then grow
	// with the length of the run.
	Saturated bool
}

// Rate returns the successful requests per second.
func (r Result) Rate() float64 { return float64(r.All.Count) / max(r.Took, 1).Seconds() }

// counters collects the measurements while Play runs. Its method result turns them into a Result.
// It is safe for concurrent use.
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

// fail counts a failure. Once there are maxCauses different causes, it counts any new one under
// "other causes".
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
		return "no answer within the timeout" // gRPC has several texts for a timeout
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
