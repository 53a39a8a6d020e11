package mutant

import (
	"path"
	"slices"
)

// Name names a mutant.
type Name string

// Mutant is one planted fault.
type Mutant struct {
	Name Name
	// Breaks says what is wrong when it is active.
	Breaks string
	// Edits plant it. Most faults need one.
	Edits []Edit
	// Killer is the cheapest test that finds the fault: its package and its name, with a space
	// between them.
	Killer string
	// Also holds the broad proofs that are known to find the fault too.
	Also Proof
}

// Edit replaces one piece of the product's text.
type Edit struct {
	// File is relative to the module's root.
	File string
	// Clean must occur exactly once in File, and must hold no comment.
	Clean string
	// Faulty replaces Clean. It differs in behaviour only if FAULT is true.
	Faulty string
}

// All returns the faults of all tables.
func All() []Mutant {
	return slices.Concat(
		coreFaults,
		logstoreFaults,
		catalogFaults,
		placementFaults,
		transportFaults,
		snapshotsFaults,
		multiraftFaults,
		sleepFaults,
		serviceFaults,
		backupFaults,
		keyspaceFaults,
	)
}

// Package returns the package of the first edit, relative to the module's root.
func (m *Mutant) Package() string { return path.Dir(m.Edits[0].File) }

// Proof is a set of broad proofs, the general searches that know nothing of single faults.
type Proof uint8

// The broad proofs are all transcripts of the core, the comparison of the core with
// go.etcd.io/raft, and the simulation of whole hosts.
const (
	ByTranscripts Proof = 1 << iota
	ByComparison
	ByHosts
)

// Proofs returns the broad proofs that cover the code in which m is planted, the cheapest first.
func (m *Mutant) Proofs() []Proof {
	switch m.Package() {
	case "raft", "raft/membership":
		return []Proof{ByTranscripts, ByComparison, ByHosts}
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
