package diagnose

import (
	"cmp"
	"hash/maphash"
	"slices"
	"time"

	"golang.org/x/time/rate"
)

// This file handles requests that were slow. Each keyspace has a Table, and all tables of a node
// share one recorder, which has the settings and the node-wide limits. A Table does two things with
// a slow request:
//   - It keeps it in a short list, which "keyspace show" prints. Similar requests share one entry,
//     so that a burst of them does not push out everything else.
//   - It writes a line to the node's log, unless too many have been written lately (logLimit).
//
// slowRecord is an entry of that list. It describes the slowest of the requests that share a
// slowKey. Its field Similar counts the others.
type slowRecord struct {
	slowKey
	SlowRequest
}

// slowKey says which slow requests count as similar. They have the same minute, client, method and
// error, and the same end of their range of keys. client and rangeEnd are hashes. The request's
// first key is left out on purpose: when a disk stalls, all puts of one client then share
// one record.
type slowKey struct {
	minute           int64
	client, rangeEnd uint64
	method, failure  string
}

// Slow records a slow request, and logs it within the rate limits. failure is the text of its
// error, or "". That text must contain no key or value of the request.
func (t *Table) Slow(r *Request, timing *Timing, failure string) {
	t.recorder.slow.Add(1)
	if skipped, logs := t.keepSlow(r, timing, failure); logs {
		t.writeLine(describe(r, timing, failure), skipped)
	}
}

// keepSlow records a slow request. logs reports whether the request should be logged. If so,
// skipped is how many slow requests were not logged since the keyspace's last line.
func (t *Table) keepSlow(r *Request, timing *Timing, failure string) (skipped int64, logs bool) {
	key := slowKey{
		t.recorder.minuteOf(r.Ended),
		r.clientHash(),
		maphash.Bytes(t.recorder.seed, clipped(r.End)),
		r.Method,
		failure,
	}
	took := timing.Total()
	t.mu.Lock()
	defer t.mu.Unlock()
	// The request is kept only if the node has memory for the table's records.
	if t.ensureRecords(r.Ended) {
		// Under overload every request comes here, so format a request only if it will be kept: if
		// its record is new (Method is still empty), or if it is slower than the recorded one.
		if s := t.findOrAddSlow(key); s != nil && (s.Method == "" || took.Microseconds() > s.TookUS) {
			similar := s.Similar
			s.SlowRequest = describe(r, timing, failure)
			s.Similar = similar
		}
	}
	return t.log.allow(t.recorder.logLines, r.Ended, took)
}

// findOrAddSlow returns the record for key. If the record exists, findOrAddSlow counts the request
// as similar. Otherwise it adds an empty record.
//
// If the list is full, or t.grow gets no memory for another record, an old record is dropped. The
// keptSlowest slowest records are protected, and the oldest of the others goes. findOrAddSlow
// returns nil if there is no memory and nothing to drop.
func (t *Table) findOrAddSlow(key slowKey) *slowRecord {
	all := t.records
	for _, s := range all.slow {
		if s.slowKey == key {
			s.Similar++
			return s
		}
	}
	if n := len(all.slow); n == maxSlow || !t.grow(slowMemory) {
		if n == 0 {
			return nil
		}
		all.dropOldestSlow()
	}
	s := &slowRecord{slowKey: key}
	all.slow = append(all.slow, s)
	return s
}

// dropOldestSlow drops the oldest slow request that is not among the keptSlowest slowest. The list
// must not be empty.
func (all *records) dropOldestSlow() {
	slowestFirst := slices.Clone(all.slow)
	slices.SortFunc(slowestFirst, func(a, b *slowRecord) int { return cmp.Compare(b.TookUS, a.TookUS) })
	// At least one record stays unprotected, so that one is always found.
	protected := slowestFirst[:min(keptSlowest, len(all.slow)-1)]
	// all.slow has the oldest first.
	oldest := slices.IndexFunc(all.slow, func(s *slowRecord) bool { return !slices.Contains(protected, s) })
	all.slow = slices.Delete(all.slow, oldest, oldest+1)
}

func describe(r *Request, timing *Timing, failure string) SlowRequest {
	return SlowRequest{
		UnixMS:    r.Ended.UnixMilli(),
		Identity:  r.Peer.identityWith(r.Login),
		Port:      r.Peer.port,
		Method:    r.Method,
		Range:     rangeText(r.Key, r.End),
		Keys:      r.Keys,
		SentBytes: r.SentBytes,
		TookUS:    timing.Total().Microseconds(),
		Spent:     timing.spans(),
		Error:     failure,
	}
}

// writeLine logs s. skipped is how many slow requests were not logged since the previous line.
func (t *Table) writeLine(s SlowRequest, skipped int64) {
	cfg := &t.recorder.cfg
	if cfg.LogNoKeys {
		s.Range = ""
	}

	line := []any{
		"keyspace", t.keyspace, "method", s.Method, "took", rounded(s.TookUS), "spent", s.Breakdown(),
		"address", s.Address(s.Port),
	}
	for _, field := range [][2]string{{"user", s.User}, {"agent", s.Agent}, {"range", s.Range}, {"error", s.Error}} {
		if field[1] != "" {
			line = append(line, field[0], field[1])
		}
	}

	line = append(line, "keys_read", s.Keys, "sent_bytes", s.SentBytes)
	if skipped > 0 {
		line = append(line, "not_logged", skipped)
	}
	cfg.Log.Warn("slow request", line...)
}

// logLimit limits the log lines about the slow requests of one keyspace. The zero value is ready
// to use.
type logLimit struct {
	lines *rate.Limiter
	// last is the time of the latest line, and lastTook is the duration of the request in that
	// line. skipped counts the slow requests that were not logged since then.
	last     time.Time
	lastTook time.Duration
	skipped  int64
}

// allow decides whether to log a slow request. If so, it also returns how many were skipped since
// the last line. A line needs a token from the keyspace's rate limiter, and one from node, the
// limiter of the whole node. There are two refinements:
//   - A request that took more than four times as long as the last logged one may exceed the
//     keyspace's limit. The reason is that the request that causes a pile-up often ends after those
//     that it delays, which have then used up the tokens.
//   - The last half of the node's tokens is only for quiet keyspaces, which have had no line in the
//     last minute.
func (l *logLimit) allow(node *rate.Limiter, now time.Time, took time.Duration) (skipped int64, allowed bool) {
	if l.lines == nil {
		l.lines = rate.NewLimiter(rate.Every(keyspaceLogInterval), keyspaceLogBurst)
	}
	tokens := l.lines.TokensAt(now)
	quiet := now.Sub(l.last) > time.Minute
	// A much slower request may take a token that is not there, until the count is a whole burst
	// below zero.
	mayBorrow := took > 4*l.lastTook && tokens > -keyspaceLogBurst
	withinOwn := tokens >= 1 || mayBorrow
	mayAskNode := withinOwn && (quiet || node.Tokens() >= nodeLogBurst/2)
	if !mayAskNode || !node.Allow() {
		l.skipped++
		return 0, false
	}
	// ReserveN takes a token even if there is none, so a line beyond the limit is a debt that
	// delays later lines.
	l.lines.ReserveN(now, 1)
	skipped = l.skipped
	l.last, l.lastTook, l.skipped = now, took, 0
	return skipped, true
}
