package keyspaces

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// A follower gives a lease linkwire.PlaceholderTTL if its source does not tell the TTL in time, and
// corrects that at its next poll. A copy or an export has no link, so it would keep the
// placeholder, and the lease could end early with its keys. So both wait for the poll.

const (
	// placeholderTimeout bounds that wait. It covers two polls, or one that must skip a member.
	placeholderTimeout = 15 * time.Second
	// placeholderRetryDelay keeps a waiting copy from listing the source's leases all the time.
	placeholderRetryDelay = 500 * time.Millisecond
	// maxTTLQuestion is the most leases in one TTLQuestion.
	maxTTLQuestion = 4096
)

// TTLQuestion names leases of a follower that have linkwire.PlaceholderTTL. The state does not show
// whether that is a placeholder, because a client may ask for that very TTL. It is exported for
// flotilla's own packages.
type TTLQuestion struct {
	Group  flotilla.GroupID
	Leases []int64
}

// TrueTTLsService asks the leader of a follower whether the source has granted all the leases with
// the TTL that they have. If not, it has corrected them before it answers. Package server/link
// serves it. It is exported for flotilla's own packages.
var TrueTTLsService = peerrpc.NewService("link.ttls", recordOf[TTLQuestion](), flagCodec)

// captureWithTrueTTLs captures machine, the replica of keyspace id, at a moment when no lease has a
// placeholder for its TTL. It fails with CodeConflict if the source does not tell the TTLs in time.
func (n *Node) captureWithTrueTTLs(
	ctx context.Context,
	id flotilla.GroupID,
	machine *mvcc.Machine,
) (none mvcc.Capture, _ error) {
	waiting, cancel := context.WithTimeout(ctx, placeholderTimeout)
	defer cancel()
	var cause error
	for {
		capture, doubtful, err := n.captureWithDoubts(id, machine)
		if err != nil {
			return none, &wire.Error{Code: wire.CodeStorage, Cause: err}
		}
		areTrue, err := n.confirmTTLs(waiting, id, doubtful)
		if areTrue {
			return capture, nil
		}
		_ = capture.Close() // it was only read
		if waiting.Err() == nil {
			cause = err
		}

		if syncutil.Sleep(waiting, placeholderRetryDelay) != nil {
			if err := ctx.Err(); err != nil {
				return none, err
			}
			return none, refusePlaceholder(n.host.View().NameOf(id), doubtful[0], cause)
		}
	}
}

// captureWithDoubts captures machine, and returns the leases whose TTL a poll may still correct.
// There are none once the link has ended, diverged or been set aside, because no poll will come.
func (n *Node) captureWithDoubts(
	id flotilla.GroupID,
	machine *mvcc.Machine,
) (capture mvcc.Capture, doubtful []int64, err error) {
	// Read the link first, because a switch corrects the TTLs before it ends the replay.
	expectsPoll := machine.Link().Replays() && !n.host.View().StageOf(id).IsSetAside()
	capture, err = machine.Capture()
	if err != nil || !expectsPoll {
		return capture, nil, err
	}
	doubtful, err = capture.LeasesWithTTL(linkwire.PlaceholderTTL)
	if err != nil {
		_ = capture.Close() // it was only read
	}
	return capture, doubtful, err
}

// confirmTTLs calls TrueTTLsService for any number of leases.
func (n *Node) confirmTTLs(ctx context.Context, id flotilla.GroupID, leases []int64) (areTrue bool, _ error) {
	for some := range slices.Chunk(leases, maxTTLQuestion) {
		areTrue, err := callLeader(ctx, n.host, n.host.Group(id), TrueTTLsService, TTLQuestion{id, some})
		if err != nil || !areTrue {
			return false, err
		}
	}
	return true, nil
}

// refusePlaceholder returns the refusal for a lease whose TTL stays unknown. cause may be nil.
func refusePlaceholder(name string, lease int64, cause error) error {
	because := ""
	if cause != nil {
		because = fmt.Sprintf(" (%.300v)", cause)
	}
	return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(
		"the source has not reported the TTL of lease %x%s, so a copy could end that lease early: "+
			"try again once `flotilla keyspace show %s` reports a working link and no suspension, "+
			"or accept a TTL of %d s with `flotilla keyspace export %[3]s FILE --stale`",
		lease, because, name, linkwire.PlaceholderTTL)}
}

// caughtUpWithTrueTTLs is the machineFinder of an export. It waits for the TTLs before the export
// takes its turn, so that a silent source does not hold up the exports of other keyspaces.
func (n *Node) caughtUpWithTrueTTLs(ctx context.Context, id flotilla.GroupID) (*mvcc.Machine, error) {
	machine, err := n.caughtUp(ctx, id)
	if err != nil {
		return nil, err
	}
	capture, err := n.captureWithTrueTTLs(ctx, id, machine)
	if err != nil {
		return nil, err
	}
	return machine, capture.Close()
}

// writeWithTrueTTLs is the stateWriter of an export. It looks again, because a placeholder may have
// arrived while the export waited for its turn.
func (n *Node) writeWithTrueTTLs(ctx context.Context, id flotilla.GroupID, m *mvcc.Machine, w io.Writer) error {
	capture, err := n.captureWithTrueTTLs(ctx, id, m)
	if err != nil {
		return err
	}
	defer capture.Close()
	_, err = capture.WriteTo(w)
	return err
}
