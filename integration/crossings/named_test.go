//go:build integration

package crossings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/format/level"
)

const (
	ensureNamed = "ensure a named group"
	deleteNamed = "delete a named group"
	renewNamed  = "a name gets a new group"
)

var groupNames = []string{"orders/1", "orders/2", "users"}

var namedSteps = []crossingStep{
	{ensureNamed, nil, func(w *crossing, _ *tenant) int {
		return weightIf(w.canEnsure(), 6+150/(1+10*len(w.ownGroups)))
	}, func(w *crossing, _ *tenant) {
		names := filtered(groupNames, func(name string) bool {
			return w.groupCalled(name) == nil || w.hasQuorum(w.groupCalled(name).id)
		})
		if len(names) > 0 {
			w.ensureGroup(oneOf(w, names...))
		}
	}},
	{deleteNamed, nil, onCluster(4, hasNamedGroup), func(w *crossing, _ *tenant) { w.deleteNamedGroup() }},
	{renewNamed, nil, onCluster(8, func(w *crossing) bool {
		return hasNamedGroup(w) && w.canEnsure()
	}), func(w *crossing, _ *tenant) { w.ensureGroup(w.deleteNamedGroup()) }},
}

func (w *crossing) canEnsure() bool { return w.embeds() && w.administrable() && w.takesGroups() }

func (w *crossing) workingNamedGroups() []*ownGroup {
	return filtered(w.workingOwnGroups(), func(g *ownGroup) bool { return g.name != "" })
}

func hasNamedGroup(w *crossing) bool { return len(w.workingNamedGroups()) > 0 }

// groupCalled returns the group that has a name, or nil.
func (w *crossing) groupCalled(name string) *ownGroup {
	for _, g := range w.ownGroups {
		if name != "" && g.name == name {
			return g
		}
	}
	return nil
}

// programCall is what the embedder's program does at one of its nodes. Like a command, it must not
// draw anything, or use the model.
type programCall func(context.Context, *flotilla.Host) error

// attemptCall makes the first attempt of a disturbed step, at any node that is up.
func (w *crossing) attemptCall(s span, call programCall) {
	host := w.anyHost()
	w.attempt(s, func(ctx context.Context, _ *client.Client) error {
		err := call(ctx, host)
		if code := flotilla.CodeOf(err); err == nil || code == flotilla.CodeUnsafe || code == flotilla.CodeBadRequest {
			return err
		}
		return fmt.Errorf("%w: %w", errInPart, err)
	})
}

// repeatCall makes a call at any nodes until it succeeds. Its first attempt may be disturbed.
func (w *crossing) repeatCall(call programCall) {
	w.attemptCall(brief, call)
	w.eventually(time.Second, func() error { return call(w.within(commandTimeout), w.anyHost()) })
}

func (w *crossing) anyHost() *flotilla.Host { return w.cluster.Node(w.anyNode()).Host }

// ensureGroup ensures a name with a drawn kind and number of replicas. A group that exists keeps
// its kind.
func (w *crossing) ensureGroup(name string) {
	fits := func(replicas int) bool { return replicas <= len(w.takingReplicas()) }
	spec := flotilla.GroupSpec{
		Kind:     oneOf(w, memoryKind, directoryKind),
		Replicas: oneOf(w, filtered([]int{0, 0, 1, 2, 3, 3, 5, 5}, fits)...),
	}
	if g := w.groupCalled(name); g != nil {
		spec.Kind = g.kind
	}
	w.ensureAs(name, spec)
}

func (w *crossing) ensureAs(name string, spec flotilla.GroupSpec) {
	w.note("%s %+v", name, spec)
	if w.view().Level() < level.Version11 {
		w.createWithoutName(name, spec)
		return
	}
	var id flotilla.GroupID
	w.repeatCall(func(ctx context.Context, h *flotilla.Host) error {
		g, err := h.Admin().EnsureNamedGroup(ctx, name, spec)
		if err == nil {
			id = g.ID()
		}
		return err
	})

	g := w.groupCalled(name)
	if g == nil {
		g = w.addOwnGroup(id, spec.Kind, name)
	} else if g.id != id {
		w.failf("%s was group %d, and is ensured as group %d", name, g.id, id)
	}
	g.replicas = append(g.replicas, spec.Replicas)
}

// createWithoutName is for an upgrade that is not finalized. Names must be refused until then, but
// the kinds and their recovery work.
func (w *crossing) createWithoutName(name string, spec flotilla.GroupSpec) {
	_, err := w.anyHost().Admin().EnsureNamedGroup(w.ctx(), name, spec)
	if flotilla.CodeOf(err) != flotilla.CodeConflict {
		w.failf("before the upgrade is finalized, EnsureNamedGroup returns %v", err)
	}
	w.note("(without a name)")
	w.createOwnGroup(spec.Kind)
}

// deleteNamedGroup deletes a drawn group, and returns its name.
func (w *crossing) deleteNamedGroup() string {
	g := oneOf(w, w.workingNamedGroups()...)
	w.note("%s", g.name)
	w.repeatCall(func(ctx context.Context, h *flotilla.Host) error { return h.Admin().DeleteNamedGroup(ctx, g.name) })
	delete(w.ownGroups, g.id)
	return g.name
}

// checkNames compares the names that a drawn node knows with the model.
func (w *crossing) checkNames() error {
	host, got, want := w.anyHost(), map[string]flotilla.GroupID{}, map[string]flotilla.GroupID{}
	for _, kind := range ownKinds {
		groups, err := host.NamedGroups(w.within(crossingElection), kind)
		if err != nil {
			return fmt.Errorf("node %d lists no groups: %w", host.NodeID(), err)
		}
		for _, g := range groups {
			got[kind+" "+g.Name()] = g.ID()
		}
	}
	for _, name := range groupNames {
		found, err := host.NamedGroup(w.within(crossingElection), name)
		if err != nil && !errors.Is(err, flotilla.ErrNoGroup) {
			return fmt.Errorf("node %d does not look %s up: %w", host.NodeID(), name, err)
		}
		g := w.groupCalled(name)
		if (g != nil) != (err == nil) || g != nil && found.ID() != g.id {
			w.failf("node %d looks %s up with the error %v, and lists %v; the model has %v",
				host.NodeID(), name, err, got, g)
		}
		if g != nil {
			want[g.kind+" "+name] = g.id
		}
	}
	if !maps.Equal(got, want) {
		w.failf("node %d lists the named groups %v, want %v", host.NodeID(), got, want)
	}
	return nil
}

// checkIDs fails if a group has the id of an earlier one of the embedder's. addOwnGroup checks the
// other direction.
func (w *crossing) checkIDs() {
	for entry := range w.view().Live() {
		w.usedIDs[entry.ID] = true
		if g := w.everGroups[entry.ID]; g != nil && (entry.Kind != g.kind || entry.PlainName != g.name) {
			w.failf("the id of %v is given again, to a group of the kind %q", g, entry.Kind)
		}
	}
}

// checkReplicas returns an error unless a group has as many voters as it should, each with all of
// its commands. It is for a site whose members all run and take replicas.
func (w *crossing) checkReplicas(g *ownGroup) error {
	asked := cmp.Or(g.replicas[len(g.replicas)-1], int(w.view().Replication()))
	_, r := w.furthest(g.id)
	if want := min(asked, len(w.in(up))); len(r.Members.Voters) != want || r.Members.Joint() {
		return fmt.Errorf("%v has the members %+v, want %d voters", g, r.Members, want)
	}
	for _, node := range r.Members.Voters {
		if w.nodes[node] != up {
			return fmt.Errorf("%v still has the voter %d", g, node)
		}
		if has := w.machines.appliedAt(w.dirs[node])[g.id]; !hasPrefix(has, g.history) {
			return fmt.Errorf("node %d has applied %v of %v, want %v", node, has, g, g.history)
		}
	}
	return nil
}

func hasPrefix(all, prefix []string) bool {
	return len(all) >= len(prefix) && slices.Equal(all[:len(prefix)], prefix)
}
