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
	"flotilla/internal/link"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/keyspaces"
)

// Config has what a Keeper needs of its node. All but Dial is required.
type Config struct {
	Keyspaces *keyspaces.Node
	Links     *link.Manager
	Logger    *slog.Logger
	// Port describes the node's etcd port.
	Port func() ops.Port
	// Dial connects to a node of the source. If it is nil, TCP is used.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Keeper is one node's part in keeping the cluster the standby of another. It is safe for
// concurrent use.
//
// A standby holds copies of the keyspaces of another cluster, its source. An operator asks for that
// with a declaration (catalog.Standby). Every node watches the declaration, but only the leader of
// group 0 acts on it. The leader runs two loops:
//   - keep makes passes. Each compares the two clusters, repairs the differences, and publishes as
//     findings those that it cannot repair. Status shows the findings.
//   - watchVoters asks the voters of group 0 whether they can read the source, and moves the
//     leadership to one that can.
//
// All loops run under Guard.Keep, which starts a loop again after a panic.
type Keeper struct {
	cfg   Config
	host  *flotilla.Host
	local localCluster
	// report has the findings of the last pass at this node, or is nil.
	report atomic.Pointer[report]
	// last is the result of the last pass that could read the source, or nil.
	last atomic.Pointer[ops.StandbyPlan]
	// digest is a hash of what the source has said about itself in that same pass, or nil.
	digest atomic.Pointer[[]byte]

	cancel  context.CancelFunc
	running sync.WaitGroup
}

// report has the findings about one declaration.
type report struct {
	declared catalog.Standby
	findings []protocol.Finding
}

// Start returns a Keeper that acts on the cluster's declaration whenever this node leads group 0.
// While there is no declaration, the Keeper has no timer.
func Start(cfg Config) *Keeper {
	k := &Keeper{cfg: cfg, host: cfg.Keyspaces.Host()}
	k.local = localCluster{k.host.Admin(), cfg.Keyspaces}
	lastPlanService.Serve(k.host, k.serveLastPlan)
	readableService.Serve(k.host, k.serveReadable)
	ctx, cancel := context.WithCancel(context.Background())
	k.cancel = cancel
	k.running.Go(func() {
		cfg.Keyspaces.Guard().Keep(ctx, "watching the standby declaration", func() {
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

// watchDeclaration starts the work again whenever an operator has changed the declaration.
func (k *Keeper) watchDeclaration(ctx context.Context) {
	var current catalog.Standby
	stop := func() {}
	defer func() { stop() }()
	for view := range k.host.Topology(ctx) {
		if d := withoutLife(view.Standby()); !d.Equal(current) {
			stop()
			if d.IsZero() {
				current, stop = d, func() {}
			} else {
				current, stop = d, k.startKeeping(ctx, d)
			}
		}
	}
}

// withoutLife returns the part of a declaration that the operator has written. The field Life,
// which identifies the source's history, is stored by the Keeper itself. A change of it must not
// count as a new declaration.
func withoutLife(d catalog.Standby) catalog.Standby {
	d.Life = 0
	return d
}

// startKeeping runs keep and watchVoters for the declaration d whenever this node leads group 0.
// stop ends both, and waits for them.
func (k *Keeper) startKeeping(ctx context.Context, d catalog.Standby) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var working sync.WaitGroup
	working.Go(func() {
		k.host.Group(wire.MetadataGroup).WhileLeader(ctx, func(ctx context.Context) {
			var watching sync.WaitGroup
			defer watching.Wait()
			guard := k.cfg.Keyspaces.Guard()
			watching.Go(func() {
				guard.Keep(ctx, "asking the voters about the standby's source", func() {
					k.watchVoters(ctx)
				})
			})
			guard.Keep(ctx, "keeping the standby", func() { k.keep(ctx, d) })
		})
	})
	return func() {
		cancel()
		working.Wait()
	}
}

// Findings says where the cluster is not the standby that it is declared to be. Only the leader of
// group 0 has any.
func (k *Keeper) Findings() []protocol.Finding {
	d := withoutLife(k.host.View().Standby())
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

// Collector returns the metric of the declaration.
func (k *Keeper) Collector() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "flotilla_standby_problems",
		Help: "At the leader of group 0, the number of reasons why the cluster is not the standby that it is declared to be.",
	}, func() float64 { return float64(len(k.Findings())) })
}

// publish replaces the findings. It logs a finding only if none of the previous ones had the same
// advice (next step), so that a lasting problem is not logged at every pass.
func (k *Keeper) publish(d catalog.Standby, list ...protocol.Finding) {
	old := cmp.Or(k.report.Swap(&report{d, list}), &report{})
	for _, f := range list {
		if !slices.ContainsFunc(old.findings, func(o protocol.Finding) bool { return emit.SameStep(o, f) }) {
			k.cfg.Logger.Warn("the standby is not as declared", "problem", f.Code, "detail", f.Text)
		}
	}
}
