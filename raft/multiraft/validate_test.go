package multiraft

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// A command that the machine could not read is refused by its validator (GroupConfig.Vet) before it
// is proposed, from here and from a peer alike: in the log it would take the group out of service
// on every node.
func TestUnreadableCommandIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.validate = func(command []byte) error {
			if string(command) == "poison" {
				return errors.New("cannot be read")
			}
			return nil
		}
		c.startAll()
		leader := c.leader(1)
		for _, n := range []*node{leader, c.other(leader)} {
			_, err := n.engine.Propose(timeoutCtx(10*time.Second), 1, []byte("poison"))
			wantCode(t, err, wire.CodeBadRequest)
		}

		forwarded := forwardRequest{group: 1, op: opPropose, data: []byte("poison")}
		_, err := leader.engine.HandleForward(timeoutCtx(10*time.Second), c.other(leader).id, forwarded.append(nil))
		wantCode(t, err, wire.CodeBadRequest)
		mustPropose(t, leader.engine, 1, "food")
		if got := len(c.nodes[leader.id].machines[1].commands()); got != 1 {
			t.Errorf("%d commands applied, want 1", got)
		}
	})
}
