package machines

import (
	"errors"
	"fmt"

	"flotilla/internal/host/replica/sharing"
	"flotilla/raft/wire"
)

// ErrSharedMachine says that a constructor has returned the same Durable machine for two groups,
// and that the machine's applied index does not fit the second group's log.
var ErrSharedMachine = errors.New("one state machine was returned for several groups")

const sharedMachineAdvice = "have the constructor return a separate machine for each group, or found the cluster with Config.Groups = 1 in a new directory"

// registerMachine records that group id uses m, and reports whether another group uses m already.
// If so it logs an error, unless m implements Shared. It refuses nothing, because a program that
// was written without Shared may share a machine on purpose.
func (r *Registry) registerMachine(id wire.GroupID, m StateMachine) bool {
	r.users.Remove(id)
	object := sharing.ObjectOf(m)
	if object == nil {
		return false
	}
	other, others := r.users.Add(id, object)
	// Log only when the second group arrives, so that there is one message for each machine.
	if _, meant := m.(Shared); others == 1 && !meant {
		r.env.AlertLog.Error("one state machine was returned for several groups: they call it concurrently, and a snapshot of one replaces the state of all",
			"groups", []wire.GroupID{other, id}, "type", fmt.Sprintf("%T", m), "next",
			sharedMachineAdvice+"; if it is made to be shared, implement flotilla.Shared")
	}
	return others > 0
}
