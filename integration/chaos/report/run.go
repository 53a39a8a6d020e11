// Package report finds the gaps in service of a run under faults, and shows the run on one HTML
// page that needs no other file.
//
// The driver adds every operation to Samples, describes the rest in a Run, and calls WriteHTML. All
// times are durations since the start of the run. The size of the page depends on the number of
// faults, and not on the operations or the run's length.
package report

import "time"

// A Run is all that the page shows. Its lists may be in any order.
type Run struct {
	Title   string
	Seed    uint64
	Command string        // repeats the run's schedule
	Length  time.Duration // of the time axis, which grows if something ends later
	Facts   []Fact
	LeftOut []string // what the run did not try, and why
	Judges  []Judge
	Faults  []Fault
	Leaders []Leader
	Samples *Samples
	// NeverEntered names functions, if the run has measured its coverage.
	NeverEntered []string
}

// A Fact is a short line about the run, such as the number of nodes or the version.
type Fact struct{ Name, Value string }

// A Judge is the result of one check. One that could not decide has not passed.
type Judge struct {
	Name   string
	Passed bool
	Detail string // how much it checked, or what it found; may have several lines
}

// Passed reports whether there are judges and all have passed.
func (r Run) Passed() bool {
	for _, j := range r.Judges {
		if !j.Passed {
			return false
		}
	}
	return len(r.Judges) > 0
}

// A Family gives faults their colour. Any other value than those below is grey.
type Family string

// The families of faults.
const (
	Process Family = "process"
	Network Family = "network"
	Disk    Family = "disk"
	Clock   Family = "clock"
	Members Family = "members and keyspaces"
)

// A Fault is one injection.
type Fault struct {
	Kind   string // such as "kill leader"; each kind is a row of the table
	Family Family
	// Nodes are the nodes in whose lanes the fault is drawn. Without any, it is in the lane of the
	// cluster.
	Nodes      []int
	Start, End time.Duration // End is when it was healed; a fault of one moment may leave it 0
	Detail     string        // for the tooltip
}

// A Leader says that Node leads Group from At until the group's next entry. Node 0 means that none
// is known. Entries that change nothing are harmless. The page shows the first eight groups that
// are named.
type Leader struct {
	Group string
	At    time.Duration
	Node  int
}

// An Op is one try of a client.
type Op struct {
	Group      string // operations without a group count for the charts, but not for gaps
	Start, End time.Duration
	Write      bool
	// Failed is set if the operation was refused or its outcome is unknown. A transaction whose
	// comparison was false has not failed.
	Failed bool
}
