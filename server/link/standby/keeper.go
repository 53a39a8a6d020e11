package standby

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/inside"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/keyspaces"
	"flotilla/server/link"
)

// Config holds the parts of the node that a Keeper uses. All fields except Dial are required.
type Config struct {
	Keyspaces *keyspaces.Node
	Links     *link.Manager
	Logger    *slog.Logger
	// Port describes the node's etcd port.
	Port func() ops.Port
	// Dial connects to a node of the source. If it is nil, TCP is used.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Keeper does one node's share of the work that keeps this cluster the standby of another. It is
// safe for concurrent use.
//
// Every node watches the declaration, but only the leader of group 0 acts on it. The leader runs
// two loops:
//   - keep repeatedly makes a pass, in which it compares the two clusters and repairs the
//     differences. It publishes those that it cannot repair as findings.
//   - watchVoters asks the voters of group 0 whether they can read the source, and moves the
//     leadership to one that can.
//
// All loops run under Guard.Loop, which starts a loop again after a panic.
type Keeper struct {
	cfg   Config
	host  *flotilla.Host
	local localCluster
	// report holds the findings of the last pass at this node. It is nil before the first pass.
	report atomic.Pointer[report]
	// latestPlan is the result of the last pass that could read the source, or nil.
	latestPlan atomic.Pointer[ops.StandbyPlan]
	// sourceDigest is a hash of the description that the source gave of itself in the pass that
	// produced latestPlan, or nil.
	sourceDigest atomic.Pointer[[]byte]

	cancel  context.CancelFunc
	running sync.WaitGroup
}

// report holds the findings of one pass, and the declaration that the pass has worked on.
type report struct {
	declared catalog.Standby
	findings []protocol.Finding
}

// Start returns a Keeper that acts on the cluster's declaration whenever this node leads group 0.
// While there is no declaration, the Keeper has no timer.
func Start(cfg Config) *Keeper {
	k := &Keeper{cfg: cfg, host: cfg.Keyspaces.Host()}
	k.local = localCluster{inside.Admin(k.host), cfg.Keyspaces}
	lastPlanService.Serve(k.host, k.serveLastPlan)
	readableService.Serve(k.host, k.serveReadable)
	ctx, cancel := context.WithCancel(context.Background())
	k.cancel = cancel
	k.running.Go(func() {
		cfg.Keyspaces.Guard().Loop(ctx, "watching the standby declaration", func() {
			k.watchDeclaration(ctx)
		})
	})
	return k
}

// Close ends the work and waits for it.
func (k *Keeper) Close() {
	k.cancel()
	k.running.Wait()
}

// watchDeclaration follows the catalog until ctx ends. Whenever an operator changes the
// declaration, it stops the loops for the old one, and starts loops for the new one. A zero
// declaration means that the cluster is not a standby, and gets no loops.
func (k *Keeper) watchDeclaration(ctx context.Context) {
	if inside.Host(k.host).WaitMinLevel(ctx) != nil {
		return
	}
	var current catalog.Standby
	stop := func() {} // ends the loops for current
	defer func() { stop() }()
	for view := range k.host.Topology(ctx) {
		d := withoutHistoryHash(view.Standby())
		if d.Equal(current) {
			continue
		}
		stop()
		current = d
		if d.IsZero() {
			stop = func() {}
		} else {
			stop = k.startKeeping(ctx, d)
		}
	}
}

// withoutHistoryHash returns the part of a declaration that the operator has written. The field
// HistoryHash, which identifies the source's history, is stored by the Keeper itself. A change of
// it must not count as a new declaration.
func withoutHistoryHash(d catalog.Standby) catalog.Standby {
	d.HistoryHash = 0
	return d
}

// startKeeping runs keep and watchVoters for the declaration d whenever this node leads group 0.
// stop ends both, and waits for them.
func (k *Keeper) startKeeping(ctx context.Context, d catalog.Standby) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var working sync.WaitGroup
	working.Go(func() {
		k.host.Group(wire.MetadataGroup).WhileLeader(ctx, func(ctx context.Context) {
			k.runLoops(ctx, d)
		})
	})
	return func() {
		cancel()
		working.Wait()
	}
}

// runLoops runs keep and watchVoters side by side, until ctx ends with this node's leadership.
func (k *Keeper) runLoops(ctx context.Context, d catalog.Standby) {
	var watching sync.WaitGroup
	defer watching.Wait()
	guard := k.cfg.Keyspaces.Guard()
	watching.Go(func() {
		guard.Loop(ctx, "asking the voters about the standby's source", func() {
			k.watchVoters(ctx)
		})
	})
	guard.Loop(ctx, "keeping the standby", func() { k.keep(ctx, d) })
}

// Findings returns the ways in which the cluster differs from the standby that it is declared to
// be. It returns nil unless this node leads group 0.
func (k *Keeper) Findings() []protocol.Finding {
	d := withoutHistoryHash(k.host.View().Standby())
	if replica, _ := k.host.Replica(wire.MetadataGroup); d.IsZero() || replica.Leader != k.host.NodeID() {
		return nil
	}
	if r := k.report.Load(); r != nil && r.declared.Equal(d) {
		return r.findings
	}
	return []protocol.Finding{
		emit.Finding(findings.StandbyIncomplete, phrase.Words("the standby has not been compared with its source yet"),
			phrase.Next("wait", "wait a few seconds")),
	}
}

// Collector returns a metric that counts the Findings.
func (k *Keeper) Collector() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "flotilla_standby_problems",
		Help: "At the leader of group 0, the number of reasons why the cluster is not the standby that it is declared to be.",
	}, func() float64 { return float64(len(k.Findings())) })
}

// publish replaces the findings. Each finding advises the operator of a next step. publish logs a
// finding only if none of the previous ones advised the same step, so that a lasting problem is not
// logged at every pass.
func (k *Keeper) publish(d catalog.Standby, list ...protocol.Finding) {
	old := cmp.Or(k.report.Swap(&report{d, list}), &report{})
	for _, f := range list {
		if !slices.ContainsFunc(old.findings, func(o protocol.Finding) bool { return emit.SameStep(o, f) }) {
			k.cfg.Logger.Warn("the standby is not as declared", "problem", f.Code, "detail", f.Text)
		}
	}
}
