package standby

import (
	"context"
	"errors"
	"slices"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A standby is a cluster that copies the keyspaces of another cluster, its source. The leader of
// group 0 regularly reads a description of the source, and no other node does. If that leader lacks
// the credentials or is behind a firewall, the standby stops working. So the leader asks the voters
// of group 0 which of them can read the source, and hands over to one that can.
//
// The cluster also moves leaderships for the sake of balance, which could undo that. So the new
// leader limits such moves to the voters that can read the source (LimitLeaders).

// readableRequest has the digest of the last description of the source that the leader has read. If
// the description is unchanged, the source answers with only the digest.
type readableRequest struct{ Known []byte }

// readableService succeeds at a node that can read the standby's source.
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
	group.LimitLeaders([]flotilla.NodeID{self}) // until it is known who else may lead
	defer group.LimitLeaders(nil)

	for failures := 0; ; {
		meta, _ := k.host.View().FindGroup(wire.MetadataGroup)
		able, unable := k.askVoters(ctx, meta.Members.Voters)
		interval := surveyInterval
		switch {
		case len(able) == 0 || len(unable) == 0:
			// All voters are alike, so any may lead.
			failures = 0
			group.LimitLeaders(nil)
		case slices.Contains(able, self):
			failures = 0
			group.LimitLeaders(able)
		case failures == 0: // ask again first: the source may have come back between two answers
			failures, interval = 1, pollInterval
		default:
			to := able[failures%len(able)] // each try picks another voter
			k.cfg.Logger.Warn("the leader of group 0 cannot read the standby's source, and hands over to a voter that can",
				"to", to)
			if err := group.HandOver(ctx, to); err != nil && !errors.Is(err, context.Canceled) {
				k.cfg.Logger.Warn("the leader of group 0 could not hand over", "error", err)
			}
			failures++
		}
		if syncutil.Sleep(ctx, interval) != nil {
			return
		}
	}
}

func (k *Keeper) askVoters(ctx context.Context, voters []flotilla.NodeID) (able, unable []flotilla.NodeID) {
	if len(voters) < 2 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	var request readableRequest
	if digest := k.digest.Load(); digest != nil {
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
