package link

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/syncutil"
)

// A keyspace (the copy) follows a source, and takes over its writes in a switch. The switch fences
// the source, which means that it raises an alarm that stops all writes there. This file finds the
// clients that still write to the source directly, because the fence would make them fail. Worse,
// etcd's alarm does not stop the renewal of leases. So a forgotten holder of a lock would go on
// believing that it holds the lock.
//
// The writes of clients that have moved to the copy also reach the source, because the copy's
// leader forwards them. The leader (the runner) tells the two kinds apart with r.writers, a
// writerLog. That log compares the events of the source with the answers to forwarded writes, and
// an event without such an answer is "unmatched". Renewals cause no events, so they are found from
// the remaining times of the leases.
//
// A switch requires that there was no direct write or renewal for some time, the "quiet period"
// (p.quiet).

const (
	// leasesPerPoll is how many leases findRenewal asks about in one call. Their remaining times
	// are all treated as measured when that call began.
	leasesPerPoll = 128
	// renewalSlack allows for the rounding of a lease's time, and for the drift between the
	// source's clock and ours.
	renewalSlack = 500 * time.Millisecond
	// writersRetry is how often a switch looks for direct writers while it waits for the quiet
	// period to pass. If it finds one, it fails without waiting for the rest of the period.
	writersRetry = 10 * time.Second
)

// writersFound is the result of a search for clients that write to the source directly.
type writersFound struct {
	// Evidence describes a write or a renewal that was not forwarded. It is empty if none
	// was found.
	Evidence string
	// Observed is for how long this leader has been watching the source's writes.
	Observed time.Duration
}

// checkWriters is one of the checks before a switch. It passes once the source has had no direct
// writer for the quiet period, and waits for that if necessary.
//
// A failover (p.failover) may go ahead despite direct writers, if the fence stops their lease
// renewals too. No acknowledged write is lost then. Nor can a lock have two holders: its lease
// starts again in the copy with its full TTL, later than the last renewal that the source has
// confirmed.
func (p *preflight) checkWriters(ctx context.Context) Check {
	turnedOff := p.quiet == 0 // the operator has turned the check off
	fenceStopsRenewals := false
	if p.failover || turnedOff {
		limited, cancel := context.WithTimeout(ctx, sourceTimeout)
		defer cancel()
		var err error
		fenceStopsRenewals, err = p.source.FenceStopsRenewals(limited)
		if err != nil && !turnedOff {
			return failed("%v", err)
		}
	}

	switch {
	case fenceStopsRenewals && p.failover:
		return passed("clients may stay at the source until the switch, because its fence stops their writes and their lease renewals")
	case fenceStopsRenewals:
		return warned("not checked: a client that still uses the source gets errors for its writes and its lease renewals")
	case turnedOff:
		return warned("not checked: a client that still uses the source gets errors for its writes, but keeps its locks there")
	}
	return p.awaitQuietPeriod(ctx)
}

// awaitQuietPeriod passes once the source has had no direct writer for p.quiet, and fails as soon
// as it finds one. A dry run does not wait, and warns instead.
func (p *preflight) awaitQuietPeriod(ctx context.Context) Check {
	for {
		found, err := p.directWriters(ctx, p.quiet)
		switch {
		case err != nil:
			return failed("%v", err)
		case found.Evidence != "":
			return failed("%s: stop that client or move it to the keyspace, and switch once the source has been quiet for %v",
				found.Evidence, p.quiet)
		case found.Observed >= p.quiet:
			return passed("the source has had no writer of its own for %v", p.quiet)
		case p.dryRun:
			return warned("none so far, but this leader has watched for only %v of %v: a switch waits for the rest",
				found.Observed.Truncate(time.Second), p.quiet)
		}
		if err := syncutil.Sleep(ctx, min(p.quiet-found.Observed, writersRetry)); err != nil {
			return failed("%v", err)
		}
	}
}

// observeWriters starts the writerLog. If the link forwards writes, the log must ignore the
// revisions that the source already has, because earlier leaders may have forwarded them. baseline
// is the last of those revisions. The loop asks the source for it until it gets an answer.
func (r *runner) observeWriters(ctx context.Context) {
	var baseline int64
	for baseline == 0 && r.link().Forward && r.link().Follows() {
		var err error
		baseline, err = r.source.Revision(ctx)
		if err != nil && syncutil.Sleep(ctx, time.Second) != nil {
			return
		}
	}
	r.writers.begin(baseline, time.Now())
}

// renewOwn renews leases at the source. It records the renewals in the writerLog, so that they are
// not taken for those of a direct client.
func (r *runner) renewOwn(ctx context.Context, ids ...int64) (ttls []int64, err error) {
	// Tell the writerLog that a request is in flight, until its outcome has been recorded below.
	recorded := r.writers.trackRequest()
	defer recorded()
	ttls, err = r.source.Renew(ctx, ids...)
	if err != nil {
		// The source may have renewed the leases although the call has failed.
		r.writers.recordUnknown(time.Now())
		return nil, err
	}
	for i, id := range ids {
		r.writers.recordRenewal(id, ttls[i], time.Now())
	}
	return ttls, nil
}

// directWriters looks for a write or a renewal that was not forwarded, within the last quiet
// period. To find renewals, it asks the source about each lease.
func (r *runner) directWriters(ctx context.Context, quiet time.Duration) (found writersFound, err error) {
	now := time.Now()
	from := now.Add(-quiet)
	// Wait for the events up to the source's present revision, and for the answers to the forwarded
	// requests that are under way. Only then does an unmatched event show a direct write.
	revision, err := r.catchUp(ctx)
	if err == nil {
		err = r.writers.awaitTracked(ctx)
	}

	seen := r.writers.unmatchedSince(from, revision)
	// seen has the unmatched writes since from. seen.since is when the writerLog was started, and
	// is zero if it has not been started yet.
	if err != nil || seen.since.IsZero() {
		return found, err
	}

	found.Observed = max(now.Sub(seen.since), 0)
	// Ignore renewals from before this leader began to watch. An earlier leader may have
	// forwarded them.
	if r.link().Forward && seen.since.After(from) {
		from = seen.since
	}

	found.Evidence, err = r.findEvidence(ctx, seen, from)
	// unknownAt is when a forwarded request last ended without an answer.
	if found.Evidence != "" && seen.unknownAt.After(from) {
		found.Evidence += " (unless it was a forwarded request whose answer was lost)"
	}
	return found, err
}

// findEvidence describes a direct write or renewal, or returns "" if it finds none. It looks for an
// unmatched put, then for an unmatched delete that no expired lease explains, and then for the
// renewal of a lease.
func (r *runner) findEvidence(ctx context.Context, seen unmatchedWrites, from time.Time) (string, error) {
	if len(seen.puts) > 0 {
		return seen.puts[len(seen.puts)-1].describe("put"), nil
	}
	leases, _, err := r.source.Leases(ctx)
	if err != nil {
		return "", err
	}
	for _, s := range slices.Backward(seen.deletes) {
		if expired, err := r.mayBeExpiry(ctx, s, leases); err != nil {
			return "", err
		} else if !expired {
			return s.describe("delete"), nil
		}
	}
	return r.findRenewal(ctx, leases, from)
}

func (s unmatchedWrite) describe(what string) string {
	return fmt.Sprintf("the source took a %s of %.100q (revision %d) %v ago that was not forwarded",
		what, s.key, s.revision, time.Since(s.at).Round(time.Second))
}

// mayBeExpiry reports whether the expiry of a lease may explain an unmatched delete. That is so if
// the deleted key had a lease that is missing from live, the sorted ids of the source's leases. It
// is also assumed if the copy no longer has the key's earlier version.
func (r *runner) mayBeExpiry(ctx context.Context, s unmatchedWrite, live []int64) (bool, error) {
	// Read the key from the copy, as it was just before the delete. Inspect makes the copy answer
	// whatever the state of its link.
	query := mvccwire.AppendBytes([]byte{byte(mvccwire.OpRange)}, etcdfield.RangeRequestKey, s.key)
	query = mvccwire.AppendInt(query, etcdfield.RangeRequestRevision, s.revision-1)
	reply, err := r.group.QuerySerializable(ctx, linkwire.Inspect(query))
	if err != nil {
		return false, err
	}

	var fields [etcdfield.RangeResponseKvs + 1][]byte
	answer, err := mvccwire.ReadAnswer(reply)
	if err == nil {
		err = mvccwire.Decode(answer.Message, nil, fields[:])
	}

	// pair is the encoded key-value pair, or nil if the copy did not have the key.
	pair := fields[etcdfield.RangeResponseKvs]
	if errors.Is(err, mvccwire.ErrCompacted) || (err == nil && pair == nil) {
		return true, nil
	}
	lease := numberIn(pair, etcdfield.KeyValueLease)
	_, isLive := slices.BinarySearch(live, lease)
	return lease != 0 && !isLive, err
}

// findRenewal describes a lease that another client has renewed at the source after the time from,
// or returns "". It needs no polling, because the time that a lease has used up tells when it was
// last renewed. A lease of 60 seconds with 45 left was renewed 15 seconds ago. The source rounds
// the remaining time down, so the estimate is never later than the real renewal.
func (r *runner) findRenewal(ctx context.Context, ids []int64, from time.Time) (string, error) {
	for part := range slices.Chunk(ids, leasesPerPoll) {
		asked := time.Now()
		leases, err := r.source.TimeToLive(ctx, part...)
		if err == nil {
			err = r.writers.awaitTracked(ctx)
		}
		if err != nil {
			return "", err
		}

		for _, l := range leases {
			renewed := asked.Add(-time.Duration(max(l.Granted-l.Remaining, 0)) * time.Second)
			// Another client has renewed the lease if the lease still exists, and its last renewal
			// was no earlier than from, and clearly later than the last renewal that this leader
			// has sent.
			alive := l.Granted > 0 && l.Remaining > 0
			if alive && !renewed.Before(from) && renewed.After(r.writers.renewedAt(l.ID).Add(renewalSlack)) {
				return fmt.Sprintf("lease %x was granted or renewed at the source %v ago, by a request that was not forwarded or by an election there",
					l.ID, time.Since(renewed).Round(time.Second)), nil
			}
		}
	}
	return "", nil
}
