package connect

import (
	"errors"
	"fmt"
	"slices"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/raft/wire"
)

// GroupFailures shortens a list of failures, one for each keyspace. Of those with the same message
// it keeps the first, and adds one error that names the other keyspaces.
func GroupFailures(failures []error) (kept []error) {
	// same maps a message to the keyspaces that have failed with it.
	same := map[string][]string{}
	for _, err := range failures {
		if e, ok := errors.AsType[*client.Error](err); ok {
			same[e.Message] = append(same[e.Message], e.Key)
		}
	}

	for _, err := range failures {
		switch e, ok := errors.AsType[*client.Error](err); {
		case !ok || len(same[e.Message]) == 1:
			kept = append(kept, err)
		case len(same[e.Message]) > 1:
			others := same[e.Message][1:]
			slices.Sort(others)
			kept = append(kept, err, fmt.Errorf("likewise: %s", shell.FormatList(others)))
			// Later failures with this message then match no case, and are dropped.
			delete(same, e.Message)
		}
	}
	return kept
}

// Severity ranks a failure of a command that works on several keyspaces, so that the worst can
// decide the exit code. A problem with one name ranks lowest, and an unknown outcome highest.
func Severity(err error) int {
	switch {
	case errors.Is(err, client.ErrNotFound), errors.Is(err, client.ErrPrecondition) && !exit.HasCause[*wire.Error](err):
		// A failed precondition is about the name only if it has no wire.Error as its cause. With
		// one, it is about the cluster, and gets rank 1 below.
		return 0
	case errors.Is(err, client.ErrOutcomeUnknown):
		return 2
	}
	return 1
}
