package disaster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// A group is stalled if most of its voters are on nodes that remain, but too few of their replicas
// work. The recovery may then be unable to bring it back, while a node that is to be given up has
// an intact replica. Starting that node would repair the group, and giving it up cannot be undone.
// So this file refuses a recovery that would do so without bringing back any group.

// StalledError refuses a recovery, unless Request.AcceptLoss is set.
type StalledError struct {
	// Nodes are the nodes to be given up that vote in a stalled group.
	Nodes []wire.NodeID
	// Groups has the names of those groups, such as "keyspace shop".
	Groups []string
}

// Error says what would be lost.
func (e *StalledError) Error() string { return "this would recover no group, and " + e.risk() }

func (e *StalledError) risk() string {
	return fmt.Sprintf("%s may have the only replica with all writes of %s, where too few of the other replicas work",
		ops.NodePhrase(e.Nodes), listGroups(e.Groups))
}

// Remedy says what the operator can do.
func (e *StalledError) Remedy() string {
	return fmt.Sprintf("start %s with the old data, which loses nothing; if that is gone for good, "+
		"repeat the command with --accept-loss, which then says how to bring back what is left", ops.NodePhrase(e.Nodes))
}

// listGroups joins the first few of the names.
func listGroups(names []string) string {
	list := strings.Join(names[:min(len(names), maxNamed)], ", ")
	if len(names) > maxNamed {
		list += fmt.Sprintf(" and %d more", len(names)-maxNamed)
	}
	return list
}

// checkStalled refuses a plan that recovers no group, and gives up a replica of a stalled one. If
// other groups need the recovery, or the operator has accepted the loss, it only adds a note.
func (r *run) checkStalled(ctx context.Context) error {
	hasProblem := func(g ops.GroupRecovery) bool { return g.Problem != "" }
	if r.Done || !slices.ContainsFunc(r.Groups, hasProblem) {
		return nil
	}
	comesBack := func(g ops.GroupRecovery) bool { return g.Problem == "" }
	mayGoOn := r.request.AcceptLoss || !r.KeptQuorum || slices.ContainsFunc(r.Groups, comesBack)

	ctx, cancel := r.withRequestTimeout(ctx)
	defer cancel()
	st, err := r.cluster.Survey(ctx)
	if err != nil && mayGoOn {
		return nil // A recovery must not depend on a note.
	} else if err != nil {
		return err
	}

	stalled := r.findStalled(&st)
	switch {
	case stalled == nil:
		return nil
	case mayGoOn:
		r.note(stalled.risk() + ": keep what is left of that data, which `flotilla offline save` can read")
		return nil
	}
	return stalled
}

// findStalled returns the stalled groups that the plan does not bring back, and of which it gives
// up a replica. It returns nil if there are none.
func (r *run) findStalled(st *client.Status) *StalledError {
	// Nothing is kept by sparing a node that can no longer return.
	alreadyLost := slices.Clone(r.ShutOut)
	for _, n := range st.Nodes {
		if n.State == catalog.NodeRemoved.String() {
			alreadyLost = append(alreadyLost, n.ID)
		}
	}
	votersOf := map[wire.GroupID][]wire.NodeID{}
	for _, g := range st.Groups {
		votersOf[g.ID] = g.Voters
	}

	named := slices.Concat(r.lostRequest.Nodes, r.LostDisks)
	var stalled StalledError
	for i := range r.Groups {
		g := &r.Groups[i]
		if givenUp := g.StalledVoters(votersOf[g.Group], named, alreadyLost); len(givenUp) > 0 {
			stalled.Nodes = append(stalled.Nodes, givenUp...)
			stalled.Groups = append(stalled.Groups, g.Name())
		}
	}
	if len(stalled.Groups) == 0 {
		return nil
	}
	stalled.Nodes = sortedSet(stalled.Nodes)
	return &stalled
}
