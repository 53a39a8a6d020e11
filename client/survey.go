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

// Reports returns each endpoint's report: the status that the node knows without asking its peers.
// It connects to all endpoints in parallel, asks each once, and disconnects. It needs no quorum.
// The reports are in the order of the endpoints.
//
// Nodes use Reports to make a survey, which is the status of the whole cluster, merged from the
// reports of all nodes. Other programs should call StatusOf, which returns such a survey.
func Reports(ctx context.Context, cfg Config) ([]Report, error) {
	c, err := newClient(cfg)
	if err != nil {
		return nil, err
	}
	// Accept a node of any cluster. It is left to the caller to compare the cluster ids.
	c.anyCluster = true
	// Take over the resolved host names that the caller may have put into ctx.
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

// trySurvey returns a survey of the cluster if it can get one, and otherwise own, which is the
// status of a single node. It asks the node that own came from. That node need not be one of the
// configured endpoints, so it is searched among all addresses that the client knows.
func (c *Client) trySurvey(ctx context.Context, own *Status) Status {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	for _, addr := range c.routes.Load().allAddrs {
		p := c.peer(addr)
		if cn := p.connected(); cn != nil && cn.node == own.Node {
			if whole, err := c.statusAt(ctx, p, protocol.KindSurvey); err == nil {
				c.addGroupNames(ctx, p, whole)
				return *whole
			}
		}
	}
	return *own
}

// statusAt sends p a request of KindReport or KindSurvey.
func (c *Client) statusAt(ctx context.Context, p *peer, kind protocol.Kind) (*Status, error) {
	r, err := c.view(ctx, p, kind)
	return r.Status, err
}
