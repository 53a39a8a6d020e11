package disaster

import (
	"context"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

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
		g.RequireOldMachinesOff(votersOf[g.Group], givenUp)
	}
	return nil
}
