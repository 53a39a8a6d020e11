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
	// Killer is the cheapest test that notices: the package and the test, with a space
	// between them.
	Killer string
	// Also are the broad proofs that are known to notice, too.
	Also Proof
}

// Edit replaces one piece of the product's text.
type Edit struct {
	// File is relative to the module's root.
	File string
	// Clean stands exactly once in File and holds no comment.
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

// Proof is a set of the broad proofs.
type Proof uint8

// The broad proofs: every transcript of the core, the core beside go.etcd.io/raft, simulated
// clusters of whole hosts.
const (
	ByTranscripts Proof = 1 << iota
	ByComparison
	ByHosts
)

// Proofs returns those that cover the code in which m is planted, the cheapest first.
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
