package mutant

import (
	"path"
	"slices"
)

// Name names a mutant.
type Name string

// Mutant is one deliberate bug, a fault, that is planted in a copy of the source to show that the
// tests find it.
type Mutant struct {
	Name Name
	// Breaks says what goes wrong while the fault is switched on.
	Breaks string
	// Edits are the changes of the source that plant the fault. Most faults need only one.
	Edits []Edit
	// Killer is the cheapest test that finds the fault: its package and its name, with a space
	// between them.
	Killer string
	// Also is the set of general checks (see Proof) that are known to find the fault too, besides
	// Killer.
	Also Proof
	// Unsearched says why no search finds this fault of the core. It is empty if Also names one.
	Unsearched string
}

// Edit replaces one piece of flotilla's source code.
type Edit struct {
	// File is relative to the module's root.
	File string
	// Clean is the original code. It must occur exactly once in File, and must hold no comment.
	Clean string
	// Faulty replaces Clean. It contains the placeholder FAULT, a condition that is true only in a
	// process that runs with this fault. While FAULT is false, Faulty must behave like Clean.
	Faulty string
}

// All returns the faults of all tables.
func All() []Mutant {
	return slices.Concat(
		coreFaults,
		coreRaceFaults,
		offerFaults,
		logstoreFaults,
		catalogFaults,
		placementFaults,
		transportFaults,
		snapshotsFaults,
		multiraftFaults,
		failoverFaults,
		sleepFaults,
		serviceFaults,
		backupFaults,
		bucketFaults,
		keyspaceFaults,
		guardFaults,
		versionFaults,
		erasingFaults,
		namedFaults,
	)
}

// Package returns the package of the first edit, relative to the module's root.
func (m *Mutant) Package() string { return path.Dir(m.Edits[0].File) }

// Proof is a bit set of "broad proofs". A broad proof is a general check that looks for any
// misbehaviour, unlike a test that was written for one fault.
type Proof uint8

// These are the broad proofs. ByTranscripts runs all transcripts, the scripted tests of the Raft
// core. BySchedules draws random transcripts. ByComparison compares the core with go.etcd.io/raft.
// ByStates explores every state of a small group with a rebuilt replica. ByHosts simulates whole
// hosts.
const (
	ByTranscripts Proof = 1 << iota
	BySchedules
	ByComparison
	ByStates
	ByHosts
)

// Proofs returns the broad proofs that cover the code in which m is planted, the cheapest first.
func (m *Mutant) Proofs() []Proof {
	switch m.Package() {
	case "raft", "raft/membership", "raft/progress", "raft/quorum":
		return []Proof{ByTranscripts, BySchedules, ByComparison, ByStates, ByHosts}
	case "raft/multiraft", "epoch", "catalog", "kv", "mvcc", "mvcc/expiry", "mvcc/watch":
		return []Proof{ByHosts}
	}
	return nil
}

// Find returns the mutant called n.
func Find(n Name) (Mutant, bool) {
	for _, m := range All() {
		if m.Name == n {
			return m, true
		}
	}
	return Mutant{}, false
}
