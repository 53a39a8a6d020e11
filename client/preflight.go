package client

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Preflight asks every node that the client can reach for its own report: the endpoints, and the
// nodes that the routes or any of the reports list. It asks them in parallel, so that any number of
// dead nodes cost about a second. Nodes of another cluster are left out.
//
// It is exported for the commands that give something up. Other programs should call Survey.
func (c *Client) Preflight(ctx context.Context) preflight.Answers {
	run := &preflightRun{client: c, timeout: attemptTimeout, asked: map[string]bool{}}
	// A node that hangs must leave the caller time to act. But a short deadline never shortens the
	// patience, or a far node would pass for dead.
	if deadline, ok := ctx.Deadline(); ok {
		run.timeout = max(min(run.timeout, time.Until(deadline)/2), preflightPatience)
	}

	for _, addr := range c.routes.Load().allAddrs {
		run.ask(ctx, addr)
	}
	run.asking.Wait()
	return run.result()
}

// preflightRun is one call of Preflight.
type preflightRun struct {
	client *Client
	// timeout is how long a node that has shown life may take for its report.
	timeout time.Duration
	asking  sync.WaitGroup

	mu      sync.Mutex // guards asked and answers
	asked   map[string]bool
	answers preflight.Answers
}

// ask asks at addr in the background, unless that was done before. It then goes on with the
// addresses in the report, because the node may know of others that have joined or moved.
func (run *preflightRun) ask(ctx context.Context, addr string) {
	run.mu.Lock()
	defer run.mu.Unlock()
	if run.asked[addr] {
		return
	}
	run.asked[addr] = true

	run.asking.Go(func() {
		answer := run.answerAt(ctx, addr)
		own := run.client.clusterID()
		if answer.Node == wire.NoNode || (own != "" && answer.ClusterID != "" && answer.ClusterID != own) {
			return
		}

		run.mu.Lock()
		run.answers = append(run.answers, answer)
		run.mu.Unlock()
		if answer.Report != nil {
			for _, next := range preflight.AddressesIn(answer.Report) {
				run.ask(ctx, next)
			}
		}
	})
}

// answerAt returns what the node at addr says, or the zero value if there is none. It makes a new
// connection, because an old one proves nothing about the present.
func (run *preflightRun) answerAt(ctx context.Context, addr string) preflight.Answer {
	ctx, cancel := context.WithTimeout(ctx, run.timeout)
	defer cancel()
	silence := time.AfterFunc(preflightPatience, cancel)
	defer silence.Stop()

	// certified is the node whose certificate was shown, if it has then failed to greet the client.
	// It may be busy or too old, or refuse this client, and runs all the same.
	var certified atomic.Uint64
	bc, err := run.client.dialAny(ctx, addr, func(ctx context.Context, to *net.UDPAddr) (*bareConn, error) {
		qc, err := run.client.dialQUIC(ctx, to, run.client.tls)
		if err != nil {
			return nil, err
		}
		silence.Stop() // Something runs there, so it gets the time that a busy node needs.
		name, unnamed := pki.PeerName(qc.ConnectionState().TLS)
		bc, err := run.client.greet(ctx, qc)
		// A node that is stopping, or has not started, closes with CloseShutdown. One on a wiped
		// disk does that for as long as it waits to join.
		if err != nil && unnamed == nil && !isClosedWith(err, protocol.CloseShutdown) {
			certified.Store(uint64(name.Node))
		}
		return bc, err
	})
	if err != nil {
		return preflight.Answer{Node: wire.NodeID(certified.Load()), Address: addr}
	}
	defer bc.close()

	// Ignore an error: a node that gives no report has still shown that it runs.
	reply, _ := bc.roundTrip(ctx, protocol.KindReport)
	return preflight.Answer{Node: bc.node, Address: addr, ClusterID: bc.cluster, Report: reply.Status}
}

// result returns the answers sorted by node. Of a node that has answered at several addresses, it
// keeps one answer. It prefers an endpoint's, because that node may be a copy of the one at the
// registered address, and then one with a report.
func (run *preflightRun) result() preflight.Answers {
	rank := func(a preflight.Answer) (rank int) {
		if !slices.Contains(run.client.endpoints, a.Address) {
			rank += 2
		}
		if a.Report == nil {
			rank++
		}
		return rank
	}
	slices.SortFunc(run.answers, func(a, b preflight.Answer) int {
		return cmp.Or(
			cmp.Compare(a.Node, b.Node),
			cmp.Compare(a.ClusterID, b.ClusterID),
			cmp.Compare(rank(a), rank(b)),
			cmp.Compare(a.Address, b.Address),
		)
	})
	return slices.CompactFunc(run.answers, func(a, b preflight.Answer) bool {
		return a.Node == b.Node && a.ClusterID == b.ClusterID
	})
}

// checkNotShunned returns an error if bc leads to a node that c must keep away from. p is the peer
// of bc, and other peers are preferred from then on.
func (c *Client) checkNotShunned(p *peer, bc *bareConn) error {
	if !slices.Contains(c.conditions.shunned, bc.node) {
		return nil
	}
	p.avoid()
	return fmt.Errorf("%s is node %d, which is given up", p.addr, bc.node)
}

// guard makes a preflight check before the operation op, and returns an *Error if rule refuses it.
// name is the keyspace that op is about, or "".
func (c *Client) guard(ctx context.Context, op *ops.Op, name string, rule preflight.Rule) error {
	if c.conditions.skipsPreflight {
		return nil
	}
	var names []string
	if name != "" {
		names = []string{name}
	}
	if err := preflight.Check(ctx, c, rule, names...); err != nil {
		return aboutKeyspace(name, noEffectError(op.Action, nil, err))
	}
	return nil
}
