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

	reported := map[string]bool{}
	for _, err := range failures {
		e, ok := errors.AsType[*client.Error](err)
		if !ok {
			kept = append(kept, err)
			continue
		}
		if reported[e.Message] {
			continue
		}
		reported[e.Message] = true
		kept = append(kept, err)
		if others := same[e.Message][1:]; len(others) > 0 {
			slices.Sort(others)
			kept = append(kept, fmt.Errorf("likewise: %s", shell.FormatList(others)))
		}
	}
	return kept
}

// Severity ranks a failure of a command that works on several keyspaces, so that the worst can
// decide the exit code. A problem with one name ranks lowest, and an unknown outcome highest.
func Severity(err error) int {
	// A failed precondition that has a wire.Error as its cause is about the cluster.
	preconditionOfName := errors.Is(err, client.ErrPrecondition) && !exit.HasCause[*wire.Error](err)
	switch {
	case errors.Is(err, client.ErrNotFound) || preconditionOfName:
		return severityOfOneName
	case errors.Is(err, client.ErrOutcomeUnknown):
		return severityOfUnknownOutcome
	}
	return severityOfOtherFailure
}

// These are the results of Severity.
const (
	severityOfOneName        = 0
	severityOfOtherFailure   = 1
	severityOfUnknownOutcome = 2
)
