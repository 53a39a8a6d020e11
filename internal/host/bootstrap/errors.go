package bootstrap

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// ErrNotBorn says that the data directory is empty and the configuration neither bootstraps nor
// joins a cluster.
var ErrNotBorn = errors.New(
	"the data directory is empty: to start a new cluster, bootstrap it or give an initial cluster; to " +
		"enter an existing one, also after a lost disk, join it",
)

// ConfigError is one error in a configuration, found without reading the data directory.
type ConfigError struct{ Text string }

// Error returns the message.
func (e *ConfigError) Error() string { return e.Text }

// Faults collects the validation errors of a configuration.
type Faults []error

// If adds a *ConfigError if wrong is true.
func (f *Faults) If(wrong bool, format string, args ...any) {
	if wrong {
		*f = append(*f, &ConfigError{Text: fmt.Sprintf(format, args...)})
	}
}

// ErrRemoved says that this node was removed from its cluster and must not come back.
var ErrRemoved = errors.New("this node was removed from its cluster")

// ContradictionError says that a setting and the data directory disagree. Nothing was changed.
type ContradictionError struct {
	// Setting is the flag's name, like "node-id".
	Setting string
	// Given is what was asked for, Have what the data directory says.
	Given, Have string
	// Next is what to do about it.
	Next string
}

// Error names both sides and the next step.
func (e *ContradictionError) Error() string {
	return fmt.Sprintf("%s %s contradicts the data directory, which says %s: %s", e.Setting, e.Given, e.Have, e.Next)
}

// UnsafeError says that starting from this data directory could break a promise of the cluster,
// like a vote given twice.
type UnsafeError struct {
	What string
	// Next is what to do about it.
	Next string
}

// Error returns what is unsafe and the next step.
func (e *UnsafeError) Error() string { return e.What + ": " + e.Next }

// lostNodeAdvice is the advice after a lost disk.
const lostNodeAdvice = "otherwise start it with --join and --start-empty ID:LABEL, which sets its files aside and joins again; " +
	"the others serve as long as they have a quorum"

// RefusedGeneration says that the cluster knows the node by another data directory.
func RefusedGeneration(id wire.NodeID) error {
	return &UnsafeError{
		What: fmt.Sprintf("the cluster knows node %d by another data directory than this one", id),
		Next: "start it from its original directory; " + lostNodeAdvice,
	}
}
