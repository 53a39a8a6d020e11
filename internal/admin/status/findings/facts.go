package findings

import (
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// Facts is the machine-readable part of a finding.
//
// A finding has a code for its kind, a text for people, and a next step, which is advice on what
// the operator should do. flotilla's own programs merge, shorten and reword findings. They use the
// facts for that, so that none of them has to parse the text or the next step.
//
// Package emit fills in the facts. They are sent in the native protocol, and left out of JSON. A
// string with the tag cut is truncated to the protocol's limit for texts when it is encoded.
//
// A finding has no facts if it comes from an embedder, which is a program that uses flotilla as a
// library.
type Facts struct {
	// ID is a digest of the next step's name and of the values that the text mentions, such as
	// nodes, groups, keyspaces and errors. Two findings with the same code and the same ID report
	// the same thing. ID is 0 if the finding has no facts.
	ID uint64
	// Subject is the node that the finding is about, if another node has found it.
	Subject wire.NodeID
	// Step is the name of the next step, which stays the same when its wording changes. Target has
	// the keyspaces or other names that the step applies to. See phrase.Step.
	Step   string `cut:"text"`
	Target string `cut:"text"`
	// Short is a shorter form of the text, for the summary of a status. It replaces long lists by
	// their lengths, and names keyspaces instead of groups. It is "" if it equals the text.
	Short string `cut:"text"`
	// Detail is the part of the text that gives the reason, usually an error. It may be "".
	Detail string `cut:"text"`
	// Wording is a checksum of the text and the next step for which these facts were made. It
	// shows whether an embedder has edited the finding since.
	Wording uint32
}

// Known reports whether the finding has facts.
func (f Facts) Known() bool { return f.ID != 0 }

// CheckLaggingNode is the next step of the finding ReplicaLagging. It is shared, because both a
// survey of all nodes and the leader of a group report that finding.
var CheckLaggingNode = phrase.Next("check_node", "if it does not catch up, check that node's disk and network")

// StartFounders is the next step of the finding FoundersAwaited, and of its consequences.
var StartFounders = phrase.Next("start_founders", "start every node of the initial cluster with the same list")

// AskMember is the next step at a node whose data directory the cluster does not accept. Such a
// node reaches no peer, and so cannot tell what the cluster needs.
var AskMember = phrase.Next("ask_member",
	"this node takes no part until the others admit it, which they do once every group has a quorum without it; "+
		"if it runs on the wrong volume, restart it on the right one; "+
		"if this lasts, ask another node with `flotilla status --endpoints HOST:PORT`")

// These are the names of the next steps that advise a recovery. A recovery lets a cluster continue
// without the nodes that it needs for a quorum.
const (
	// StartOrRecover applies if those nodes are down.
	StartOrRecover = "start_or_recover"
	// StartOrRecoverStalled applies if they are needed only because other replicas are out of
	// service. The recovery then says what to do about those.
	StartOrRecoverStalled = "start_or_recover_stalled"
	// RecoverRemoved applies if those nodes were removed.
	RecoverRemoved = "recover_removed"
	// RecoverRemovedAndDown applies if some nodes were removed and others are down.
	RecoverRemovedAndDown = "recover_removed_and_down"
	// RecoverOrGiveUp applies if the removed nodes had all replicas, so that only the backup can
	// help a recovery.
	RecoverOrGiveUp = "recover_or_give_up"
	// MountOrRecover applies if some of those nodes run without their data directories, and wait.
	MountOrRecover = "mount_or_recover"
	// MountStartOrRecover applies if other nodes are down too.
	MountStartOrRecover = "mount_start_or_recover"
	// RecoverLostReplicas applies if those nodes have rejoined without their replicas.
	RecoverLostReplicas = "recover_lost_replicas"
)

// CutOffCaution precedes all advice to give up nodes that do not answer. Seen from one side of a
// broken network, the nodes on the other look the same as dead ones, and may be serving.
const CutOffCaution = "if they are running, this side may be the one that is cut off, " +
	"so ask them with `flotilla status --endpoints HOST:PORT`"

// RecoverCommand returns the command that gives up the nodes gone, a list of ids, in backquotes.
// The list may be empty.
func RecoverCommand(gone string) string {
	if gone == "" {
		return "`flotilla cluster recover`"
	}
	return "`flotilla cluster recover --gone " + gone + "`"
}

// RecoverReplaced names the step for groups whose only voter has got a new machine. Its target is
// the list of those nodes.
const RecoverReplaced = "recover_replaced"

// RecoverReplacedStep returns that step for the nodes ids. command is as for RecoveryStep.
func RecoverReplacedStep(ids, command string) phrase.Step {
	step := phrase.Next(RecoverReplaced, "the old machine of each node in --lost-disk may only be cut off, "+
		"and still acknowledge writes: make sure that it is off, and only then run "+command)
	step.Target = ids
	return step
}

// MendPaths names the step that is advised in place of a recovery, if the missing nodes are known
// to run.
const MendPaths = "mend_paths"

// RecoveryStep returns the step with this name, including its text, if name is one of those
// above. Otherwise isRecovery is false. command is the command line that the text tells the
// operator to run. It differs if the cluster was installed with the Helm chart.
func RecoveryStep(name, command string) (_ phrase.Step, isRecovery bool) {
	const removed = "waiting does not help: make sure that the removed nodes are off, and run "
	const mount = "restart the waiting nodes on the right volume or --data, which loses nothing; "
	var text string
	switch name {
	case StartOrRecover:
		text = "start the nodes that are down, which loses nothing; " + CutOffCaution +
			"; if they are gone for good, make sure that they are off, and run " + command
	case StartOrRecoverStalled:
		plain, _ := RecoveryStep(StartOrRecover, command)
		text = plain.String() + ", which says what else it needs"
	case RecoverRemoved:
		text = removed + command
	case RecoverRemovedAndDown:
		text = removed + command + "; first start the other nodes that are down if you can, and leave those out; " +
			CutOffCaution
	case RecoverOrGiveUp:
		text = "no replica is left, but `flotilla aside list` may show a folder that has one; " +
			removed + command + ", which restores what the backup has, and says what to do about the rest"
	case MountOrRecover:
		text = mount + "only if those disks are lost for good, give them up with " + command
	case MountStartOrRecover:
		text = mount + "start the nodes that are down; " + CutOffCaution +
			"; only if all of that is lost for good, make sure that it is off, and run " + command
	case RecoverLostReplicas:
		text = "waiting does not help, because too many voters have lost their disks: run " + command
	default:
		return phrase.Step{}, false
	}
	return phrase.Next(name, text), true
}
