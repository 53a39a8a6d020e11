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

// GroupFailures keeps the first failure with each message, and lists the others by name.
func GroupFailures(failures []error) (kept []error) {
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
			delete(same, e.Message)
		}
	}
	return kept
}

// Severity ranks the failures of eachKeyspace.
func Severity(err error) int {
	switch {
	case errors.Is(err, client.ErrNotFound), errors.Is(err, client.ErrPrecondition) && !exit.HasCause[*wire.Error](err):
		// that type is about the cluster, not the name
		return 0
	case errors.Is(err, client.ErrOutcomeUnknown):
		return 2
	}
	return 1
}
