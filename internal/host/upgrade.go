package host

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/datadir"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// MachineVersion returns the version of the program's state machines that every node knows, and
// whose commands may therefore be proposed.
func (h *Host) MachineVersion() uint32 { return h.View().Machine().Usable }

// requiredMachineVersion returns the version that every node's program must know. No command or
// state at this node is newer.
func (h *Host) requiredMachineVersion() uint32 { return h.View().Machine().Required }

// handleOutdated fails the node, because a peer has refused its program as too old. The required
// version never falls, so one member's word is enough. But a node that a recovery has given up may
// know of a rise that the cluster has lost.
func (h *Host) handleOutdated(e quictransport.Event) {
	if slices.Contains(h.dir.OtherMembers(), e.Peer) {
		h.failWithDataGroups(fmt.Errorf("%w (%s)", datadir.ErrMachineVersion, closeErrorOf(e.Err).Text))
	}
}

// exportedVersion returns the machine version that goes into an export of group id. The machines of
// group 0 and of keyspaces are flotilla's own, so any program can read their states.
func (h *Host) exportedVersion(id GroupID) uint32 {
	if id == wire.MetadataGroup || h.cfg.IsKeyspace(h.dir.Group(id).Kind) {
		return 0
	}
	return h.requiredMachineVersion()
}

// profileOf returns what node n said about its program when it last connected. It returns the zero
// Profile if that connection came from another data directory than the one that the catalog has
// registered for n. A generation identifies a data directory. If n.Generation is 0, any directory
// is accepted.
func (h *Host) profileOf(n catalog.Node) framing.Profile {
	if profile, generation := h.transport.Profile(n.ID); n.Generation == 0 || n.Generation == generation {
		return profile
	}
	return framing.Profile{}
}

// logLevel logs the cluster's upgrade level: when the node begins to serve, and whenever it rises
// afterwards.
func (h *Host) logLevel(message string) {
	at := h.View().Level()
	args := []any{"upgrade_level", at, "oldest_version", at.Release()}
	if h.cfg.MachineVersion != 0 {
		args = append(args, "machine_version", h.MachineVersion())
	}
	if at < level.Top || h.MachineVersion() < h.cfg.MachineVersion {
		args = append(
			args,
			"next",
			"once all nodes are upgraded and none is to go back, run `"+level.FinalizeCommand+"`",
		)
	}
	h.log.Info(message, args...)
}

// logRaised logs that this node has raised the upgrade level. It is the callback
// steward.Config.Raised.
func (h *Host) logRaised(to catalog.Level, cause string) {
	args := []any{"upgrade_level", to, "cause", cause}
	if required := h.requiredMachineVersion(); required != 0 {
		args = append(args, "machine_version", required)
	}
	h.log.Warn("this node has raised the cluster's upgrade level: older versions cannot return", args...)
}

// The rest of this file keeps a node from serving while its catalog is below level.MinServing, to
// which the steward takes the cluster (Steward.ReachMinLevel). Meanwhile the node runs Raft,
// answers its peers, and takes part in a recovery. Nodes of the last release may serve at such a
// level, so whatever they forward is carried out, and they get the leaderships, with which the work
// of a leader goes.

// minLevelElections is how long a request waits for a rise that is under way, in election timeouts.
const minLevelElections = 3

// FloorObstacle is the type of Health.BelowFloor.
type FloorObstacle = steward.FloorObstacle

// BelowMinLevel reports whether the cluster has yet to reach the lowest upgrade level at which this
// version serves. Once false, it stays so. It is exported for flotilla's own packages.
func (h *Host) BelowMinLevel() bool { return h.View().Level() < h.minLevel }

// WaitMinLevel blocks while BelowMinLevel is true. If ctx ends or the node closes first, the error
// says what the cluster waits for. It is exported for flotilla's own packages.
func (h *Host) WaitMinLevel(ctx context.Context) error {
	if !h.BelowMinLevel() {
		return nil
	}
	select {
	case <-h.atMinLevel:
	case <-ctx.Done():
	case <-h.ctx.Done():
	}
	return h.MinLevelErr()
}

// MinLevelErr returns the error with which the node refuses requests while BelowMinLevel is true,
// and otherwise nil. It is exported for flotilla's own packages.
func (h *Host) MinLevelErr() error {
	if !h.BelowMinLevel() {
		return nil
	}
	if h.ctx.Err() != nil {
		return &Error{Code: wire.CodeStopped}
	}
	detail := "the node has not heard from a leader of group 0 since its start"
	if obstacle := h.minLevelObstacle(); obstacle != nil {
		detail = "the node serves no client until " + minLevelText(obstacle)
	}
	return &Error{Code: wire.CodeNoLeader, Detail: detail}
}

func minLevelText(o *FloorObstacle) string {
	return fmt.Sprintf("the cluster has upgrade level %d, and %s: %s", level.MinServing, o.Why, o.Next)
}

// RecoversBelowMinLevel reports whether the node is below the minimum serving level, and has
// started far enough to direct a recovery. It is exported for flotilla's own packages.
func (h *Host) RecoversBelowMinLevel() bool {
	if !h.BelowMinLevel() || h.membershipInDoubt() {
		return false
	}
	select {
	case <-h.engine.Ready():
		return true
	default:
		return h.Provisional()
	}
}

// waitsOnlyForMinLevel reports whether the node would serve if the cluster were at the minimum
// serving level. It then admits joiners, because the rise needs every member, also one that has
// lost its disk.
//
// A new cluster waits for its founders instead. They can take it to the top level, and give it its
// founding mark, only until a node has registered, and the admission of a joiner registers it.
func (h *Host) waitsOnlyForMinLevel() bool {
	if bootstrap.IsNew(h.View()) {
		return false
	}
	select {
	case <-h.engine.Ready():
		return h.RecoversBelowMinLevel() && h.Err() == nil && h.dir.Starts.Err() == nil && !h.closing.Load()
	default:
		return false
	}
}

// minLevelObstacle returns what the node waits for, or nil if it is at the minimum serving level. A
// new cluster begins below the minimum serving level too, but waits only for its founders, which
// Health.Awaited reports.
func (h *Host) minLevelObstacle() *FloorObstacle {
	if !h.BelowMinLevel() || bootstrap.IsNew(h.View()) {
		return nil
	}
	return new(h.steward.MinLevelObstacle())
}

// checkMinLevel returns an error while the node is below the minimum serving level. The rise
// normally takes a moment once group 0 has a leader, and a program may use a single node right
// after Open. So in these cases a request waits briefly.
func (h *Host) checkMinLevel(ctx context.Context) error {
	if !h.BelowMinLevel() {
		return nil
	}
	if meta, _ := h.engine.GroupStatus(wire.MetadataGroup); meta.Leader == wire.NoNode && !h.alone() {
		return h.MinLevelErr()
	}
	limit := minLevelElections * h.cfg.ElectionTimeout
	if h.isUndecided() {
		limit += max(h.cfg.FoundingWait, 0)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return h.WaitMinLevel(ctx)
}

// checkMinLevel is Host.checkMinLevel for a request to a group. Group 0 is exempt, because the rise
// goes through it, and so is an Unheld handle, with which the node answers its peers.
func (g *Group) checkMinLevel(ctx context.Context) error {
	if g.id == wire.MetadataGroup || g.unheld {
		return nil
	}
	return g.host.checkMinLevel(ctx)
}

// noteMinLevel wakes the callers of WaitMinLevel if the catalog has reached the minimum serving
// level.
func (h *Host) noteMinLevel() {
	if !h.BelowMinLevel() {
		h.atMinLevelOnce.Do(func() { close(h.atMinLevel) })
	}
}

// avoidsLeading is the callback multiraft.Config.AvoidsLeading. Before any node has registered
// nobody serves, and the first elections should go to the preferred leaders.
func (h *Host) avoidsLeading() bool { return h.BelowMinLevel() && h.View().AnyRegistered() }

// logMinLevelWait logs what the node waits for, whenever that changes and every remindInterval,
// until it is at the minimum serving level.
func (h *Host) logMinLevelWait() {
	var logged FloorObstacle
	var loggedAt time.Time
	for h.BelowMinLevel() && syncutil.Sleep(h.ctx, minLevelElections*h.cfg.ElectionTimeout) == nil {
		obstacle := h.minLevelObstacle()
		if obstacle == nil || (*obstacle == logged && time.Since(loggedAt) < remindInterval) {
			continue
		}
		logged, loggedAt = *obstacle, time.Now()
		h.log.Warn("not ready: this node serves no client until the cluster has a higher upgrade level",
			"upgrade_level", h.View().Level(), "needed", level.MinServing, "why", obstacle.Why, "next", obstacle.Next)
	}
}
