package standby

import (
	"context"
	"errors"
	"slices"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// The leader of group 0 regularly reads a description of the source, to learn which keyspaces to
// copy. If that leader lacks the credentials or is behind a firewall, the standby stops working. So
// the leader asks the voters of group 0 which of them can read the source, and hands over to one
// that can.
//
// The cluster also moves leaderships to balance the load, which could undo that handover. So the
// leader calls LimitLeaders, which restricts such moves to the voters that can read the source.
// LimitLeaders(nil) lifts the restriction.

// readableRequest asks a node to try to read the source. Known is the digest (hash) of the last
// description that the leader has read. The node passes it on, and the source then leaves out a
// description that is unchanged.
type readableRequest struct{ Known []byte }

// readableService is a call between nodes. It succeeds if the called node can read the source.
var readableService = peerrpc.NewService(
	"standby.readable",
	peerrpc.Record[readableRequest](&codec),
	peerrpc.Record[peerrpc.None](&codec),
)

func (k *Keeper) serveReadable(ctx context.Context, _ flotilla.NodeID, q readableRequest) (none peerrpc.None, _ error) {
	r, err := k.newReader(k.host.View().Standby())
	if err != nil {
		return none, err
	}
	defer r.source.Close()
	// r.there is the source's description as it was last read. Only its digest is needed here.
	r.there = &ops.Site{Digest: q.Known}
	_, err = r.readSource(ctx)
	return none, err
}

// watchVoters runs at the leader of group 0, and periodically asks all voters whether they can read
// the source. It limits the leadership to those that can. It hands the leadership over if, twice in
// a row, this node cannot and another can.
func (k *Keeper) watchVoters(ctx context.Context) {
	group := k.host.Group(wire.MetadataGroup)
	self := k.host.NodeID()
	group.LimitLeaders([]flotilla.NodeID{self}) // Stay leader until it is known who else may lead.
	defer group.LimitLeaders(nil)

	// failures counts the rounds in a row in which only other voters could read the source.
	failures := 0
	for {
		group0, _ := k.host.View().FindGroup(wire.MetadataGroup)
		able, unable := k.askVoters(ctx, group0.Members.Voters)
		interval := surveyInterval
		switch {
		case len(able) == 0 || len(unable) == 0:
			// Either no voter or every voter can read the source, so it does not matter which
			// one leads.
			failures = 0
			group.LimitLeaders(nil)
		case slices.Contains(able, self):
			failures = 0
			group.LimitLeaders(able)
		case failures == 0:
			// Only others can read the source. It may have come back just after this node's try, so
			// ask again soon before handing over.
			failures, interval = 1, pollInterval
		default:
			// This is at least the second such failure in a row.
			to := able[failures%len(able)] // each try picks another voter
			k.handOverTo(ctx, group, to)
			failures++
		}
		if syncutil.Sleep(ctx, interval) != nil {
			return
		}
	}
}

// handOverTo hands the leadership of group 0 to a voter that can read the source.
func (k *Keeper) handOverTo(ctx context.Context, group *flotilla.Group, to flotilla.NodeID) {
	k.cfg.Logger.Warn("the leader of group 0 cannot read the standby's source, and hands over to a voter that can",
		"to", to)
	if err := group.HandOver(ctx, to); err != nil && !errors.Is(err, context.Canceled) {
		k.cfg.Logger.Warn("the leader of group 0 could not transfer its leadership", "error", err)
	}
}

// askVoters returns the voters that can read the source, sorted, and those that cannot or do not
// answer. If there is only one voter, it asks nobody and returns nothing.
func (k *Keeper) askVoters(ctx context.Context, voters []flotilla.NodeID) (able, unable []flotilla.NodeID) {
	if len(voters) < 2 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	var request readableRequest
	if digest := k.sourceDigest.Load(); digest != nil {
		request.Known = *digest
	}
	for answer := range readableService.Each(ctx, k.host, voters, request) {
		if answer.Err == nil {
			able = append(able, answer.Node)
		} else {
			unable = append(unable, answer.Node)
		}
	}
	slices.Sort(able)
	return able, unable
}
