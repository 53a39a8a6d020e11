package bootstrap

import (
	"errors"
	"fmt"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// ErrNotBorn says that the data directory is empty and the configuration neither bootstraps nor
// joins a cluster.
var ErrNotBorn = errors.New(
	"the data directory is empty: to start a new cluster, bootstrap it or give an initial cluster; to " +
		"enter an existing one, also after a lost disk, join it",
)

// Faults collects the validation errors of a configuration.
type Faults []error

// If adds a *catalog.ConfigError if wrong is true.
func (f *Faults) If(wrong bool, format string, args ...any) {
	if wrong {
		*f = append(*f, &catalog.ConfigError{Text: fmt.Sprintf(format, args...)})
	}
}

// ErrRemoved says that this node was removed from its cluster and must not come back.
var ErrRemoved = errors.New("this node was removed from its cluster")

// lostNodeAdvice is the advice after a lost disk.
const lostNodeAdvice = "otherwise start it with --join and --start-empty ID:LABEL, which sets its files aside and joins again; " +
	"the others serve as long as they have a quorum"

// RefusedGeneration says that the cluster knows the node by another data directory.
func RefusedGeneration(id wire.NodeID) error {
	return &catalog.UnsafeError{
		What: fmt.Sprintf("the cluster has registered a different data directory for node %d", id),
		Next: "start it from its original directory; " + lostNodeAdvice,
	}
}
