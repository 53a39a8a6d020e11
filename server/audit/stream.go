package audit

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/textutil"
)

const (
	// queueBytes bounds the lines that wait for one file. The batch that is being written may hold
	// the same amount again.
	queueBytes = 2 << 20
	// maxSources bounds the sources (see type source) that are counted separately. Further sources
	// share one count for each Kind.
	maxSources = 1 << 14
	// batchDelay is the pause after a write, in which further lines can gather. retryDelay is the
	// pause after a write that has failed.
	batchDelay = 50 * time.Millisecond
	retryDelay = time.Second
	// hungAfter is how long a write may take before the disk counts as hanging.
	hungAfter = 5 * time.Second
)

var errHung = errors.New("its disk does not answer")

// source identifies a class of events that share one rate limit: those of one kind, one keyspace,
// and one role of the caller. So a flood of one class does not crowd out the others. Anonymous
// callers, for example, cannot hide the events of callers with a certificate.
type source struct {
	Kind     Kind   `json:"of"`
	Keyspace string `json:"keyspace,omitempty"`
	Role     string `json:"role,omitempty"`
	// Action is set only for refused TLS handshakes. Anybody can cause those, so they have a lower
	// limit of their own, handshakeBytes.
	Action string `json:"action,omitempty"`
}

// stream is the queue of one file of the audit log. It keeps requests from waiting for the disk:
// add only appends a line to the queue, and the goroutine of run writes the queue out in batches,
// by calling store.
//
// An event is dropped if the queue is full, or if its source (its class of events) has exceeded its
// rate limit. Dropped events are counted by source, and a later line in the file says how many
// were lost.
type stream struct {
	store func(lines []byte) error
	// rateLimit is the bytes that a source may add in one second, or 0 for no limit.
	rateLimit int
	wake      chan struct{}
	// lostEver counts all dropped events since the start.
	lostEver atomic.Uint64

	mu    sync.Mutex
	queue []byte
	// used has the bytes that each source has added in the current second. second is that second,
	// in Unix time.
	used   map[source]int
	second int64
	// lost counts the dropped events of each source that no line has reported yet.
	lost map[source]int
	// storeBegan is when the present call of store began, or zero if there is none. failure is the
	// result of the last call.
	storeBegan time.Time
	failure    error
}

func newStream(store func([]byte) error, rateLimit int) *stream {
	return &stream{
		store:     store,
		rateLimit: rateLimit,
		wake:      make(chan struct{}, 1),
		used:      map[source]int{},
		lost:      map[source]int{},
	}
}

// add queues the line of e, or counts e as lost.
func (s *stream) add(e Event) {
	e.cutTexts()
	now := time.Now()
	from := source{Kind: e.Kind, Keyspace: e.Keyspace, Role: e.Role}
	rateLimit := s.rateLimit
	if e.Action == handshakeAction {
		from.Action, rateLimit = e.Action, handshakeBytes
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	defer syncutil.Notify(s.wake)
	if now.Unix() != s.second {
		s.second = now.Unix()
		clear(s.used)
	}
	// Drop the event if the queue is full, or if its source has used up its bytes for this second.
	if len(s.queue) >= queueBytes || (rateLimit > 0 && s.used[counterKey(s.used, from)] >= rateLimit) {
		s.lost[counterKey(s.lost, from)]++
		s.lostEver.Add(1)
		return
	}

	before := len(s.queue)
	s.queue = appendLine(s.queue, struct {
		Time time.Time `json:"time"`
		*Event
	}{now.UTC(), &e})
	s.used[counterKey(s.used, from)] += len(s.queue) - before
}

// counterKey returns the key under which from is counted in counts. That is from itself, unless
// counts is full and lacks it. It is then a key that all such sources of one Kind share.
func counterKey(counts map[source]int, from source) source {
	if _, known := counts[from]; !known && len(counts) >= maxSources {
		return source{Kind: from.Kind}
	}
	return from
}

func appendLine(dst []byte, v any) []byte {
	line, _ := json.Marshal(v) // Texts, numbers and the present time always encode.
	return append(textutil.AppendEscaped(dst, line, ""), '\n')
}

// run stores what is queued until ctx ends, and then once more. It keeps lines that the disk has
// refused, and offers them again. While nothing is logged, it only waits for s.wake, so an idle log
// costs nothing.
func (s *stream) run(ctx context.Context) {
	var batch []byte
	var lossesReportedAt time.Time
	for ending := false; !ending; {
		select {
		case <-s.wake:
		case <-ctx.Done():
		}

		ending = ctx.Err() != nil
		// After a failed write, retry the same batch without adding to it, so that memory stays
		// bounded. Only the last round adds the rest. Losses are reported at most once a second.
		if len(batch) == 0 || ending {
			withLosses := ending || time.Since(lossesReportedAt) >= time.Second
			batch = append(batch, s.take(withLosses)...)
			if withLosses {
				lossesReportedAt = time.Now()
			}
		}

		delay := retryDelay
		if s.write(batch) == nil {
			batch, delay = nil, batchDelay
		}
		// If work is left, wake this loop again after the delay.
		if len(batch) > 0 || s.pending() {
			syncutil.Notify(s.wake)
		}
		_ = syncutil.Sleep(ctx, delay) // The next round notices that ctx has ended.
	}
}

// take empties the queue. If withLosses is set, it adds a line for each source that has
// lost events.
func (s *stream) take(withLosses bool) (lines []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	lines, s.queue = s.queue, nil
	if !withLosses {
		return lines
	}
	for from, count := range s.lost {
		lines = appendLine(lines, struct {
			Time  time.Time `json:"time"`
			Event string    `json:"event"`
			Count int       `json:"count"`
			source
		}{time.Now().UTC(), "lost", count, from})
	}
	clear(s.lost)
	return lines
}

func (s *stream) pending() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.queue) > 0 || len(s.lost) > 0
}

func (s *stream) write(lines []byte) error {
	if len(lines) == 0 {
		return nil
	}
	s.mu.Lock()
	s.storeBegan = time.Now()
	s.mu.Unlock()
	err := s.store(lines)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.storeBegan, s.failure = time.Time{}, err
	return err
}

// problem returns why lines are not being stored: a write that hangs, or the failure of the
// last one.
func (s *stream) problem() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.storeBegan.IsZero() && time.Since(s.storeBegan) >= hungAfter {
		return errHung
	}
	return s.failure
}
