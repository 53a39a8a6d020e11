package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/limitadvice"
	"flotilla/server/link/source"
)

// A keyspace that follows a source, usually an etcd, begins with a first copy of the source's data.
// Later it takes over the source's clients, in a switch. During the switch it raises the fence, an
// alarm that makes the source refuse writes.
//
// The checks in this file look for things that work at the source and would not work at the
// keyspace: larger requests, a larger quota, and etcd's API v2. They only warn, because only the
// operator knows whether a client relies on these.
//
// The checks run twice: after the first copy (advise), and before a switch. Both times they run at
// the keyspace's leader, in the runner, which does all work with the source. A preflight is one
// round of checks, and embeds the runner. p.source is the client of the source, p.machine the
// keyspace's own state, and p.oldEtcd says that the source has a member of etcd 3.4 or 3.5.

// adviceTimeout bounds the checks after a first copy. It is long enough for describeUse to read a
// copy of a few gigabytes.
const adviceTimeout = time.Minute

var adviceService = newLeaderService[peerrpc.None, []string]("link.advice")

// advise has the keyspace's leader run the checks of this file after a first copy, and returns
// their warnings. The operator should see the warnings this early, because the checks may never run
// again: a promotion, which is a switch after the source is lost, skips them. advise ignores
// errors, which are no reason to fail the copy.
func (m *Manager) advise(ctx context.Context, id flotilla.GroupID) []string {
	ctx, cancel := context.WithTimeout(ctx, adviceTimeout)
	defer cancel()
	notes, _ := adviceService.call(ctx, m, id, peerrpc.None{})
	return notes
}

// serveAdvice is the leader's side of advise.
func (r *runner) serveAdvice(ctx context.Context, _ peerrpc.None) (notes []string, _ error) {
	p := preflight{runner: r}
	p.oldEtcd, _ = r.hasOldEtcd(ctx) // if the source does not answer, the checks report that
	checks := []Check{p.checkLimits(ctx), p.checkQuota(ctx), p.checkV2(ctx)}
	// Check that the user as whom the link logs in may raise the fence. That is needed only if the
	// source is a flotilla cluster. At an etcd, the first copy has taken a snapshot, which proves
	// that the user has the role root, and root may raise the fence too.
	if leaderStateOf(r.link()).Flotilla {
		checks = append(checks, r.checkMayFence(ctx))
	}
	if r.isDeposed() {
		return nil, errInterrupted
	}
	for _, c := range checks {
		if c.Verdict != Passed {
			notes = append(notes, c.Detail)
		}
	}
	return notes, nil
}

// checkLimits compares the source's limits on requests with the keyspace's, or else with the lowest
// among this cluster's nodes. If the source allows more, it also reads the copy, to tell whether
// clients have made use of that.
func (p *preflight) checkLimits(ctx context.Context) Check {
	lowest, err := p.m.node.LowestRequestLimits(ctx)
	if err != nil {
		return warned("%v", err)
	}
	view := p.m.node.Host().View()
	ours := limitadvice.Of(view, p.name(), lowest.Bytes, lowest.TxnOps)
	standby := view.Standby()
	ours.IsCopied = standby.Covers(p.name()) && linkwire.ShareAMember(p.link().Endpoints, standby.Of)

	var found []string
	bytes, ops, err := p.sourceLimits(ctx, ours.TxnOps)
	if err != nil {
		found = append(found, fmt.Sprintf(
			"the source's limits on requests are not known, so compare its flags with the limits here: %v",
			err,
		))
	}
	if bytes > ours.Bytes {
		found = append(found, fmt.Sprintf("the source takes requests of %s (--max-request-bytes), %s",
			sizeOrMore(bytes, source.MaxRequestBytes), ours.BytesAdvice(bytes)))
	}
	if ops > ours.TxnOps {
		found = append(found, fmt.Sprintf("the source takes transactions of %d operations (--max-txn-ops), %s",
			min(ops, source.MaxTxnOps), ours.TxnOpsAdvice(ops)))
	}

	if found == nil {
		return passed("the source takes no larger requests or transactions than this cluster")
	}
	if !p.rehearsed { // rehearsed: an earlier dry run of the switch has done this
		found = append(found, p.describeUse(ctx, ours))
	}
	return warned("%s", strings.Join(found, "; "))
}

// describeUse returns a phrase that says whether any write in the copy, including its history,
// exceeds the limits.
func (r *runner) describeUse(ctx context.Context, limits limitadvice.Limits) string {
	largest, err := r.m.node.LargestWrites(ctx, r.id)
	switch {
	case err != nil:
		return fmt.Sprintf("the history could not be read: %v", err)
	case len(limits.Excess(largest)) == 0:
		return "no write that is still in the history was that large"
	}
	return fmt.Sprintf("its clients rely on that: the largest value has %d bytes with its key, and one transaction has put up to %d keys and %d bytes",
		largest.PairBytes, largest.RevisionPuts, largest.RevisionBytes)
}

// sourceLimits returns the source's limits on the bytes of a request and on the operations of a
// transaction. The second is searched for only above floor. If it is lower, the result is floor.
func (p *preflight) sourceLimits(ctx context.Context, floor int64) (bytes, ops int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	bytes, err = p.source.RequestBytes(ctx)
	if err != nil {
		return 0, 0, err
	}
	// TxnOps finds the limit by sending transactions. Do not send any to an old etcd whose database
	// has reached its quota, because they would raise the alarm NOSPACE there. If the quota is not
	// known (0), assume the default.
	if p.oldEtcd {
		if space, err := p.source.Space(ctx); err != nil {
			return bytes, 0, err
		} else if space.Size >= cmp.Or(space.Quota, mvccwire.DefaultQuota) {
			return bytes, 0, errors.New("it may be full, and would then answer a transaction with the alarm NOSPACE")
		}
	}
	ops, err = p.source.TxnOps(ctx, floor)
	return bytes, ops, err
}

// sizeOrMore formats a size that was measured exactly only up to limit.
func sizeOrMore(size, limit int64) string {
	if size > limit {
		return "over " + textutil.FormatSize(limit)
	}
	return textutil.FormatSize(size)
}

// checkQuota warns if the keyspace's quota is lower than the source's, or the two cannot be
// compared.
func (p *preflight) checkQuota(ctx context.Context) Check {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	quota := p.machine.Summary().Quota
	ours := textutil.FormatSize(quota)
	// raise is the start of a command. The messages below add the size and the closing backquote.
	raise := "`flotilla keyspace quota " + p.name()
	switch theirs, err := p.source.Space(ctx); {
	case err != nil:
		return warned("the keyspace's quota is %s, and the source's is not known: %v", ours, err)
	case theirs.Quota == 0:
		return warned("the keyspace's quota is %s, and the source does not show its own: compare it with --quota-backend-bytes there",
			ours)
	case theirs.Quota == source.NoQuota:
		return warned("the source has no quota, and the keyspace's is %s: choose one with %s SIZE`", ours, raise)
	case theirs.Quota > quota:
		return warned("the quota shrinks from %s at the source to %s: to keep it, run %s %[1]s`",
			textutil.FormatSize(theirs.Quota), ours, raise)
	}
	return passed("the keyspace's quota of %s is no less than the source's", ours)
}

// checkV2 warns if the source serves etcd's old API v2, which a keyspace does not have.
func (p *preflight) checkV2(ctx context.Context) Check {
	if !p.oldEtcd {
		return passed("the source has no API v2")
	}
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	const stays = "they are not copied, and the fence does not stop their writers, so keep an etcd for those clients"
	switch v2, err := p.source.V2(ctx); {
	case err != nil:
		return warned("if the source runs with --enable-v2 and has keys there, %s: %v", stays, err)
	case v2 == source.V2HasKeys:
		return warned("the source has keys in API v2 (--enable-v2): %s", stays)
	case v2 == source.V2On:
		return warned("the source serves API v2 (--enable-v2), and shows no keys there: if it has or gets any, %s",
			stays)
	}
	return passed("the source does not serve API v2")
}
