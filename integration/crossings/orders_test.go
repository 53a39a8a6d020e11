//go:build integration

package crossings

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/raft/wire"
)

// recoveryReads are the calls of a recovery that change nothing. Every other one counts as an
// order, so a new order is delayed and repeated without a change here.
var recoveryReads = []string{"report", "groups", "replicas", "replica", "query", "disks"}

// knownOrders are those that a long run must have seen. raiseOrder is too rare for that, and is
// left to TestLateOrders.
var knownOrders = []string{
	"shut-out", "remove", "lead", "lead-group", "barrier",
	restoreOrder, restoreKVOrder, discardOrder, switchOrder, finishOrder,
}

const recoveryPrefix = "flotilla.recovery."

// sentOrder is an order of a recovery. dir is the data directory of its receiver, which unlike an
// id is of one cluster only.
type sentOrder struct {
	dir, service string
	request      []byte
}

// orderLog has the orders that the nodes of all sites were sent. It is safe for concurrent use.
type orderLog struct {
	mu   sync.Mutex
	sent []sentOrder
	// commands are the orders that came from the command line, and not from a peer.
	commands []sentCommand
}

// lateDelivery marks the context of an order that comes from the log.
type lateDelivery struct{}

// intercept is probe.Node.BeforeRecoveryCall. It holds back the first order of each kind to each
// node, which so arrives only after the recovery. All others arrive then for the second time.
func (l *orderLog) intercept(ctx context.Context, dir, service string, request []byte) error {
	isOrder := !slices.Contains(recoveryReads, strings.TrimPrefix(service, recoveryPrefix))
	if !isOrder || ctx.Value(lateDelivery{}) != nil {
		return nil
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	alike := filtered(l.sent, func(o sentOrder) bool { return o.dir == dir && o.service == service })
	if !slices.ContainsFunc(alike, func(o sentOrder) bool { return bytes.Equal(o.request, request) }) {
		l.sent = append(l.sent, sentOrder{dir, service, bytes.Clone(request)})
	}
	if len(alike) == 0 {
		return &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "the order is delayed"}
	}
	return nil
}

// countInto adds the orders of a seed to counts, by their kind.
func (l *orderLog) countInto(counts map[string]int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, o := range l.sent {
		counts[strings.TrimPrefix(o.service, recoveryPrefix)]++
	}
	for _, c := range l.commands {
		counts[c.kind]++
	}
}

// checkAllOrdersWereLate fails a long run in which some kind of order was never delayed.
func checkAllOrdersWereLate(t *testing.T, seeds uint64, counts map[string]int) {
	t.Log("orders delayed or repeated:", counts)
	for _, kind := range knownOrders {
		if isFullRun(seeds) && counts[kind] == 0 {
			t.Errorf("no seed has delayed the order %q", kind)
		}
	}
}

// ordersTo returns all that a running node was ever sent.
func (w *crossing) ordersTo(id flotilla.NodeID) []sentOrder {
	w.orders.mu.Lock()
	defer w.orders.mu.Unlock()
	return filtered(w.orders.sent, func(o sentOrder) bool { return o.dir == w.cluster.Node(id).Dir })
}

// ordered returns the nodes in these states that were sent an order.
func (w *crossing) ordered(states ...nodeState) []flotilla.NodeID {
	return filtered(w.in(states...), func(id flotilla.NodeID) bool { return len(w.ordersTo(id)) > 0 })
}

// deliverLateOrders repeats every order of every recovery and switch so far. None may change
// anything, so the model takes no note of them.
func (w *crossing) deliverLateOrders() {
	for _, id := range w.ordered(up, cutOff) {
		host := w.cluster.Node(id).Host
		for _, o := range w.ordersTo(id) {
			ctx := context.WithValue(w.within(applyDelay), lateDelivery{}, true)
			_, _ = host.Call(ctx, id, o.service, o.request) // the sender has long stopped waiting
		}
	}
	w.deliverLateCommands()
	if len(w.ordered(cutOff)) > 0 {
		time.Sleep(crossingElection) // for whatever they have begun
	}
}

var orderSteps = []crossingStep{
	// The nodes that have joined since its recovery go on without it.
	{"cut off a survivor", nil, when(120, func(w *crossing) bool {
		return !slices.ContainsFunc(w.sites, (*crossing).partitioned) && len(w.in(up)) > 2 &&
			2*len(w.ordered(up)) < len(w.in(up)) && len(w.ordered(up)) > 0
	}), func(w *crossing, _ *tenant) { w.cutOff(w.ordered(up)) }},
}
