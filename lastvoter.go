package flotilla

import (
	"context"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// copyService has a replica make sure that it can rebuild its keyspace's file without a peer. The request is the group's id, and the
// reply is empty.
const copyService = "flotilla.copy"

// prepareLastVoter is called before set is proposed. If that leaves a keyspace with one voter, it has that one write a copy of its
// state first. Its file may have damage that no read has met yet, and the copy finds that while peers can still mend it.
func (h *Host) prepareLastVoter(ctx context.Context, id GroupID, set wire.ChangeSet) error {
	s, _ := h.engine.GroupStatus(id)
	voters := slices.Clone(s.Members.Voters)
	for _, c := range set.Changes {
		voters = slices.DeleteFunc(voters, func(n NodeID) bool { return n == c.Node })
		if c.Kind == wire.ChangePromote {
			voters = append(voters, c.Node)
		}
	}
	if len(voters) != 1 || len(s.Members.Voters) == 1 || !h.cfg.isKeyspace(h.placed(id).Kind) {
		return nil
	}
	if last, _ := h.catalog.View().Topology.Find(voters[0]); !last.Upgraded { // version 0.2 always writes copies
		return nil
	}
	if _, err := h.Call(ctx, voters[0], copyService, wire.AppendUint(nil, uint64(id))); err != nil {
		return fmt.Errorf("node %d is to be the only voter, and has no copy of the state yet: %w", voters[0], err)
	}
	return nil
}

// serveCopy answers copyService. If the caller leaves, the copy is still written, and its next call finds it.
func (h *Host) serveCopy(ctx context.Context, _ NodeID, request []byte) ([]byte, error) {
	r := wire.NewReader(request)
	id := GroupID(r.UintMax(wire.MaxNumber))
	if err := r.Done(); err != nil {
		return nil, &Error{Code: CodeBadRequest, Group: id, Cause: err}
	}
	first, _ := h.store.Bounds(id)
	file, _, _ := h.shelf.Newest(id)
	if referred, _ := h.shelf.Referred(id); file.Index+1 >= first && file.Index >= referred.Index {
		return nil, nil
	}
	_, err := h.engine.MakeSnapshot(ctx, id)
	return nil, err
}
