package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Identities checks that a node accepts no message from a data directory that it knows to be
// replaced or removed.
type Identities struct{}

// Reached checks messages that reach a group on node at. sent is the generation of the sender's
// data directory. known (0 for none) and removed are what the receiver's catalog says about the
// sender. The simulator gives a later directory a higher generation.
func (Identities) Reached(at, from wire.NodeID, sent, known wire.Generation, removed bool) error {
	switch {
	case removed:
		return fmt.Errorf("messages of node %d reach a group on node %d, which knows that it was removed", from, at)
	case sent < known:
		return fmt.Errorf("messages of node %d, data generation %d, reach a group on node %d, which knows generation %d",
			from, sent, at, known)
	}
	return nil
}
