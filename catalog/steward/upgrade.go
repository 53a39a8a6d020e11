package steward

import (
	"context"
	"fmt"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// errNeedsUpgrade refuses a joiner, or a new disk, of a version that would misread the cluster's logs.
var errNeedsUpgrade = &wire.Error{
	Code: wire.CodeConflict, Detail: "the cluster uses what flotilla 0.2 and older do not know: upgrade this node's program, then join",
}

// RequireUpgraded returns nil once catalog.View.Upgraded is set at this node, and sets it if need be. That cannot be undone, so call
// it only for something that older versions must not meet. If nodes may still run one, the error names them and has CodeConflict.
func (s *Steward) RequireUpgraded(ctx context.Context) error {
	if s.cfg.Meta.View().Upgraded {
		return nil
	}
	return s.Admin().carry(ctx, func(v *catalog.View) (catalog.Change, error) {
		if v.Upgraded {
			return nil, nil
		}
		var c catalog.Upgrade
		alive := s.alive()
		old := v.Doubtful(func(n catalog.Node) bool {
			// What a running node says is newer than what it has registered. A founder may not have registered at all yet.
			if !alive(n.ID) && n.Generation != 0 {
				return n.Upgraded
			}
			if !s.saysUpgraded(n) {
				return false
			}
			c.Seen = append(c.Seen, n.ID)
			return true
		})
		return c, heldBackBy(old)
	})
}

// vetUpgrade checks at the leader of group 0 that no older version is running. The proposer may be cut off from such a node.
func (s *Steward) vetUpgrade() error {
	alive := s.alive()
	return heldBackBy(s.cfg.Meta.View().Doubtful(func(n catalog.Node) bool { return !alive(n.ID) || s.saysUpgraded(n) }))
}

func (s *Steward) saysUpgraded(n catalog.Node) bool {
	return s.cfg.Upgraded != nil && s.cfg.Upgraded(n)
}

func heldBackBy(old []wire.NodeID) error {
	if len(old) == 0 {
		return nil
	}
	return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf("this needs every node to run a version after 0.2: upgrade, start or remove nodes %v", old)}
}
