// Package report shows a chaos run, in which a cluster serves clients while faults are injected, on
// one HTML page that needs no other file. It also finds the gaps in service, which are the times in
// which a group acknowledged no write.
//
// The page has a timeline with one row, called a lane, for each node and one for the whole cluster.
// The program that drives the run adds every operation to Samples, describes the rest in a Run, and
// calls WriteHTML. All times are durations since the start of the run. The size of the page depends
// on the number of faults, and not on the operations or the run's length.
package report

import "time"

// A Run is all that the page shows. Its lists may be in any order.
type Run struct {
	Title   string
	Seed    uint64
	Command string        // the command line that repeats the run
	Length  time.Duration // the length of the time axis; it grows if something ends later
	Facts   []Fact
	LeftOut []string // what the run did not try, and why
	Judges  []Judge
	Faults  []Fault
	Leaders []Leader
	Samples *Samples
	// NeverEntered lists the functions of flotilla that the run never called, if it has measured
	// its coverage.
	NeverEntered []string
}

// A Fact is a short line about the run, such as the number of nodes or the version.
type Fact struct{ Name, Value string }

// A Judge is the result of one check of the run. A check that could not reach a verdict has
// not passed.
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

// A Family is a class of faults, and decides their colour on the page. Any other value than those
// below is grey.
type Family string

// The families of faults.
const (
	Process Family = "process"
	Network Family = "network"
	Disk    Family = "disk"
	Clock   Family = "clock"
	Members Family = "members and keyspaces"
)

// A Fault is one injected fault.
type Fault struct {
	Kind   string // such as "kill leader"; each kind is a row in the table of faults
	Family Family
	// Nodes are the nodes in whose lanes the fault is drawn. Without any, it is in the lane of the
	// cluster.
	Nodes      []int
	Start, End time.Duration // End is when it was healed; it may be 0 for an instant fault
	Detail     string        // for the tooltip
}

// A Leader says that Node leads Group from the time At until the next Leader of that group in
// Run.Leaders. Node 0 means that no leader is known. An entry may repeat the previous leader. The
// page shows only the first eight groups that are named.
type Leader struct {
	Group string
	At    time.Duration
	Node  int
}

// An Op is one attempt of a client to carry out an operation.
type Op struct {
	Group      string // if empty, the operation is in the charts, but is ignored for gaps
	Start, End time.Duration
	Write      bool
	// Failed is set if the operation was refused or its outcome is unknown. A transaction whose
	// comparison was false has not failed.
	Failed bool
}
