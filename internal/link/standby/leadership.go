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

// Only the leader of group 0 reads the source. So a leader that lacks the credentials, or is behind
// a firewall, hands over to a voter that can read it, as the leader of a link does. That voter
// keeps the leadership from moving back.

// readableRequest has the digest that the leader knows, which usually spares the source a whole
// description.
type readableRequest struct{ Known []byte }

// readableService succeeds at a node that can read the declared source.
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

// watchVoters periodically asks all voters of group 0 whether they can read the source. It limits
// the leadership to those that can, and hands it over if this node has failed twice in a row.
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
