package client

import (
	"context"
	"sync"

	"flotilla/client/protocol"
	"flotilla/internal/sys/dnscache"
)

// Report is one node's own status, or the error of asking for it.
type Report struct {
	Status *Status
	Err    error
}

// Reports connects to all endpoints in parallel, asks each for what it knows without asking its
// peers, and disconnects. It tries once and needs no quorum. The reports follow the order of the
// endpoints. Nodes merge them into a survey of their cluster; programs want StatusOf.
func Reports(ctx context.Context, cfg Config) ([]Report, error) {
	c, err := newClient(cfg)
	if err != nil {
		return nil, err
	}
	c.anyCluster = true
	c.dnsCache.Add(dnscache.EntriesOf(ctx))
	reports := make([]Report, len(cfg.Endpoints))
	var asking sync.WaitGroup
	for i, addr := range cfg.Endpoints {
		asking.Go(func() {
			reports[i].Status, reports[i].Err = c.statusAt(ctx, c.peer(addr), protocol.KindReport)
		})
	}
	asking.Wait()
	_ = c.Close() // it does not change the answers
	return reports, nil
}

// trySurvey turns own, the status of one node, into a survey, which merges the reports of all
// nodes. It asks the node that gave own, which need not be an endpoint. If that fails, it
// returns own.
func (c *Client) trySurvey(ctx context.Context, own *Status) Status {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	for _, addr := range c.routes.Load().allAddrs {
		p := c.peer(addr)
		if cn := p.connected(); cn != nil && cn.node == own.Node && cn.version >= protocol.VersionSurvey {
			if whole, err := c.statusAt(ctx, p, protocol.KindSurvey); err == nil {
				return *whole
			}
		}
	}
	return *own
}

// statusAt sends p a request of KindReport or KindSurvey. A node that is too old for those is asked
// for its plain status.
func (c *Client) statusAt(ctx context.Context, p *peer, kind protocol.Kind) (*Status, error) {
	cn, err := c.connection(ctx, p)
	if err != nil {
		return nil, err
	}
	if cn.version < protocol.VersionSurvey {
		kind = protocol.KindStatus
	}
	r, err := c.view(ctx, p, kind)
	return r.Status, err
}
