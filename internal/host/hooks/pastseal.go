package hooks

import (
	"context"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// sealPoll is the pause between two tries at a sealed keyspace.
const sealPoll = 20 * time.Millisecond

// PastSeal returns g for an operator's commands, which a seal refuses. Propose waits until the seal
// is lifted, or the catalog shows that the keyspace has lost its name. The command then reaches the
// old keyspace, and the caller must repeat it for a successor. view returns the node's catalog.
func PastSeal(g Group, view func() *catalog.View) Group { return pastSeal{g, view} }

type pastSeal struct {
	Group
	view func() *catalog.View
}

func (g pastSeal) Propose(ctx context.Context, command []byte) (multiraft.Result, error) {
	for {
		result, err := g.Group.Propose(ctx, command)
		if _, refusal := mvccwire.ReadAnswer(result.Value); err != nil || refusal != mvccwire.ErrSealed {
			return result, err
		}
		if g.view().StageOf(g.ID()).IsSetAside() {
			return g.Group.Propose(ctx, mvccwire.DespiteRetirement(command))
		}
		if syncutil.Sleep(ctx, sealPoll) != nil {
			return multiraft.Result{}, &wire.Error{Code: wire.CodeNotApplied, Group: g.ID(), Cause: mvccwire.ErrSealed}
		}
	}
}
