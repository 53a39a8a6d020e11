package disaster

import (
	"fmt"
	"strings"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// releasedRefusal begins the Problem with which a node of version 0.10 plans a group that has a
// program's own state machine. That plan has no field which says so.
const releasedRefusal = "its state machine is the program's own"

// checkOwnMachines refuses a plan that an old node has made for a program's own groups. It would
// give up the lost nodes, and leave those groups without a quorum. A node of this version refuses
// by itself if a survivor is too old.
func (r *run) checkOwnMachines() error {
	for _, g := range r.Groups {
		if strings.HasPrefix(g.Problem, releasedRefusal) {
			return &wire.Error{Code: wire.CodeUnsafe, Group: g.Group, Detail: fmt.Sprintf(
				"it has a program's own state machine, which is recovered only if all survivors run flotilla %s "+
					"or later: upgrade them and repeat the command; the upgrade need not be finalized",
				level.Version11.Release())}
		}
	}
	return nil
}
