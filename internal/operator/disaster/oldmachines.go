package disaster

import (
	"context"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// After replace-after, a new machine is admitted in place of a group's only voter
// (internal/host/DESIGN.md#empty-directories). Nobody has said that the old machine is off. It may
// only be cut off, and it needs no peer to acknowledge writes. So the group is recovered only if
// the operator names that node.

// requireOldMachinesOff gives a Problem to each group whose replaced voters may still serve it.
func (r *run) requireOldMachinesOff(ctx context.Context) error {
	if len(r.Groups) == 0 {
		return nil
	}
	ctx, cancel := r.withRequestTimeout(ctx)
	defer cancel()
	st, err := r.cluster.Status(ctx)
	if err != nil {
		return err
	}

	givenUp := r.request.lostNodes()
	for _, n := range st.Nodes {
		if n.State == catalog.NodeRemoved.String() {
			givenUp = append(givenUp, n.ID)
		}
	}
	votersOf := map[wire.GroupID][]wire.NodeID{}
	for _, g := range st.Groups {
		votersOf[g.ID] = g.Voters
	}

	for i := range r.Groups {
		g := &r.Groups[i]
		// A voter that is neither given up nor a survivor has rejoined without its replica.
		isReplaced := func(n wire.NodeID) bool {
			return !slices.Contains(givenUp, n) && !slices.Contains(g.Survivors, n)
		}
		if voters := votersOf[g.Group]; !g.Backup.Only && catalog.MayServeOnOldMachines(voters, isReplaced) {
			g.Problem = fmt.Sprintf("the old machine of %s may only be cut off, and still acknowledge writes: "+
				"make sure that it is off, and add --lost-disk %s", ops.NodePhrase(voters), ops.NodeList(voters))
		}
	}
	return nil
}
