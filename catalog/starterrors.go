package catalog

import "fmt"

// A node returns these errors if its configuration or its program does not fit its catalog. They
// are declared here because the host and package flotilla must share their types.

// ConfigError is one error in a configuration, found without reading the data directory.
type ConfigError struct{ Text string }

// Error returns the message.
func (e *ConfigError) Error() string { return e.Text }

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

// NotEmptyError says that the target directory is not empty.
type NotEmptyError struct{ Dir, Entry string }

// Error names the entry that is in the way, and says what to do.
func (e *NotEmptyError) Error() string {
	return fmt.Sprintf("%s is not empty, it holds %s: restore to a new directory", e.Dir, e.Entry)
}

// NeedsVersion is what a Vet returns for a valid command that only programs with at least this
// Config.MachineVersion can apply.
type NeedsVersion uint32

// Error says which version the command needs.
func (n NeedsVersion) Error() string {
	return fmt.Sprintf("the command needs machine version %d", uint32(n))
}
