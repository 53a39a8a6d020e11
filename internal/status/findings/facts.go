package findings

import (
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// Facts has what flotilla's own programs need to know about a finding, so that none of them reads
// its text or its next step. Package emit fills it in. It is a record of the native protocol, and
// no part of JSON.
//
// The findings of releases up to 0.5, and those of an embedder, have no facts.
type Facts struct {
	// ID is a digest of the step's name and of the values that the text mentions, such as nodes,
	// groups, keyspaces and errors. Two findings with one code and one ID report the same thing. It
	// is 0 if the finding has no facts.
	ID uint64
	// Subject is the node that the finding is about, if another node has found it.
	Subject wire.NodeID
	// Step and Target identify the next step; see phrase.Step.
	Step   string `cut:"text"`
	Target string `cut:"text"`
	// Short is the text for the first screen, in which long lists are counts and groups are
	// keyspaces. It is "" if it is the same as the text.
	Short string `cut:"text"`
	// Detail is the part of the text that gives the reason, usually an error. It may be "".
	Detail string `cut:"text"`
	// Wording is a checksum of the text and the next step for which these facts were made. It
	// shows whether an embedder has edited the finding since.
	Wording uint32
}

// Known reports whether the finding has facts.
func (f Facts) Known() bool { return f.ID != 0 }

// CheckLaggingNode is the step for ReplicaLagging, which both a survey and a leader report.
var CheckLaggingNode = phrase.Next("check_node", "if it does not catch up, check that node's disk and network")

// These name the steps that go on without the nodes that had a quorum.
const (
	// StartOrRecover is for nodes that are down.
	StartOrRecover = "start_or_recover"
	// RecoverRemoved is for nodes that were removed.
	RecoverRemoved = "recover_removed"
	// RecoverRemovedAndDown is for nodes that were removed while others are down.
	RecoverRemovedAndDown = "recover_removed_and_down"
)

// RecoveryStep words the step with this name, and reports whether it is a recovery. command is how
// the operator recovers, which depends on whether the Helm chart runs the cluster.
func RecoveryStep(name, command string) (_ phrase.Step, isRecovery bool) {
	const removed = "waiting does not help: make sure that the removed nodes are off, and run "
	var text string
	switch name {
	case StartOrRecover:
		text = "start the nodes that are down, which loses nothing; " +
			"if they are gone for good, make sure that they are off, and run " + command
	case RecoverRemoved:
		text = removed + command
	case RecoverRemovedAndDown:
		text = removed + command + "; first start the other nodes that are down if you can, and leave those out"
	default:
		return phrase.Step{}, false
	}
	return phrase.Next(name, text), true
}
