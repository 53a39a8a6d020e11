package causes

import (
	"cmp"
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/survey"
	"flotilla/raft/wire"
)

// nodeFault is a kind of finding about nodes, which may explain other findings about the same
// nodes. For example, if node 3 is down, the finding that its replicas lag is no cause itself, and
// is folded (listed) under "node 3 is down". This file, the first pass of Of, makes a draft of a
// cause for each such fault.
type nodeFault struct {
	kind *findings.Kind
	// says is a sentence, in singular and plural, that names all nodes with the fault. It replaces
	// the texts of the single findings. If it is empty, the text of the first finding is used.
	says sentence
	// explains has the kinds of findings that follow from the fault, if they are about the
	// same node.
	explains kinds
}

var (
	// These are the findings that follow from a fault of a node's replicas, from its absence, and
	// from a fault of its disk.
	ofReplicas = kinds{
		findings.ReplicaOutOfService, findings.ReplicaStuck, findings.ReplicaLagging, findings.Rebuilding,
	}
	ofAbsence = slices.Concat(ofReplicas, kinds{
		findings.NodeDown, findings.NodeSilent, findings.LinkDown, findings.NodeFlapping,
	})
	ofDisk = kinds{findings.NodeFailed, findings.DiskLow, findings.DiskFilling, findings.DiskSlow}
	// These follow from a path that loses packets, and from one that allows no connection. Such a
	// fault has two nodes, so it must not explain what only a node itself can cause.
	ofLoss       = kinds{findings.NodeSilent, findings.LinkDown, findings.NodeFlapping, findings.ReplicaLagging}
	ofBrokenPath = kinds{findings.NodeDown, findings.LinkDown, findings.NodeFlapping, findings.ReplicaLagging}
)

// nodeFaults lists the faults in the order in which they are tried. Each comes before those that it
// explains.
var nodeFaults = []nodeFault{
	{findings.NodeForeign, sentence{"%s belongs to another cluster", "%s belong to another cluster"}, ofAbsence},
	{
		findings.DiskAwaited,
		sentence{"%s waits without its data directory", "%s wait without their data directories"},
		slices.Concat(ofAbsence, kinds{findings.NodeReverted}),
	},
	{
		findings.NodeReverted,
		sentence{"%s runs on an older copy of its data directory", "%s run on older copies of their data directories"},
		slices.Concat(ofAbsence, kinds{findings.Disk}),
	},
	{findings.PathTooNarrow, sentence{}, ofBrokenPath},
	{findings.PathOneWay, sentence{}, ofBrokenPath},
	{findings.NodeDown, sentence{"%s is down", "%s are down"}, ofAbsence},
	{findings.Disk, sentence{"%s cannot write to its disk", "%s cannot write to their disks"}, slices.Concat(ofReplicas, ofDisk)},
	{findings.NodeFailed, sentence{"%s has failed", "%s have failed"}, ofReplicas},
	{findings.CertificateExpired, sentence{}, kinds{findings.CertificateRefused, findings.LinkDown}},
	{findings.PathDetour, sentence{}, kinds{findings.PathLossy, findings.ReplicaLagging}},
	{findings.PathLossy, sentence{}, ofLoss},
	{findings.NodeSilent, sentence{"%s does not answer", "%s do not answer"}, kinds{findings.LinkDown, findings.ReplicaLagging}},
	{findings.LeftClosed, sentence{"%s runs with --leave-closed", "%s run with --leave-closed"}, nil},
	{findings.DiskSlow, sentence{"%s has a slow disk", "%s have slow disks"}, kinds{findings.ReplicaStuck, findings.ReplicaLagging}},
	{findings.LinkDown, sentence{}, kinds{findings.ReplicaLagging}},
	{findings.ReplicaOutOfService, sentence{"%s has replicas out of service", "%s have replicas out of service"}, kinds{findings.Rebuilding}},
	{findings.Rebuilding, sentence{"%s is rebuilding its replicas", "%s are rebuilding their replicas"}, kinds{findings.ReplicaLagging}},
	{findings.ReplicaStuck, sentence{"%s has replicas that are stuck", "%s have replicas that are stuck"}, nil},
	{findings.ReplicaLagging, sentence{"%s lags far behind", "%s lag far behind"}, nil},
	{findings.BackupFailing, sentence{"the backup fails on %s", "the backup fails on %s"}, nil},
}

// foldNodeFaults makes a cause of each fault of nodes. A finding that an earlier fault of the same
// node explains is folded (listed) under that fault instead.
func (f *grouper) foldNodeFaults() {
	if f.foldFoundersAwaited() {
		return
	}
	for i := range nodeFaults {
		fault := &nodeFaults[i]
		if fault.kind == findings.NodeDown {
			f.foldDown(fault)
		}
		for _, x := range f.take(fault.kind) {
			// If another fault of the node explains x, x is a consequence. Otherwise it reports
			// this fault.
			if d := f.faultExplaining(x.Code, nodesOf(x)...); d != nil && d.fault != fault {
				d.fold(x)
			} else {
				f.addDirect(x).fault = fault
			}
		}
	}

	// Fold the remaining findings, of any kind, that a fault of their node explains.
	f.unassigned = slices.DeleteFunc(f.unassigned, func(x protocol.Finding) bool {
		d := f.faultExplaining(x.Code, nodesOf(x)...)
		if d != nil {
			d.fold(x)
		}
		return d != nil
	})
}

// foldFoundersAwaited reports whether a new cluster waits for its founders, the nodes of its
// initial list. If so, it folds all findings about absent nodes and groups without a leader under
// that cause.
func (f *grouper) foldFoundersAwaited() bool {
	// If any group has had an election, the cluster is past its first start. A founder that is
	// still awaited then does not explain the other findings.
	hasTerm := func(g protocol.GroupStatus) bool { return g.Term > 0 }
	if f.st.Summary.GroupsLed > 0 || slices.ContainsFunc(f.st.Groups, hasTerm) {
		return false
	}

	var d *draft
	for _, x := range f.take(findings.FoundersAwaited) {
		d = f.addDirect(x)
	}
	if d == nil {
		return false
	}

	// The findings come from the nodes that wait, which are not at fault. So name no nodes, and
	// count the findings as one direct finding.
	d.nodes, d.directCount = nil, 1
	for _, kind := range slices.Concat(ofAbsence, kinds{
		findings.NodeListed, findings.CatalogWithoutMajority, findings.UpgradePending,
	}) {
		d.fold(f.take(kind)...)
	}

	// effects has the kinds of findings about groups in trouble.
	for _, e := range effects {
		d.fold(f.take(e.kind)...)
	}
	return true
}

// foldDown makes one cause of all nodes that are down. It takes them from the status's list of
// nodes, because the finding names only the first few.
//
// The next step is to start them, which is safe and nearly always enough. describeDown refines it
// once the effect on groups is known.
func (f *grouper) foldDown(fault *nodeFault) {
	var down []wire.NodeID
	for _, n := range f.st.Nodes {
		// A node is down if it was not reached, should be running (a listed node has not joined
		// yet), and no earlier fault explains its absence.
		if !n.Reached && n.State != "removed" && n.State != "listed" &&
			f.faultExplaining(fault.kind.Code, n.ID) == nil {
			down = append(down, n.ID)
		}
	}
	if len(down) == 0 {
		// No node is down, but there may be a finding that says so. The node that made the survey
		// may have mistaken a node of another cluster (foreign), one with an older copy of its
		// directory (reverted), or one behind a broken path for one that is down. That can happen
		// if its version differs from that of the node that reported them.
		d := cmp.Or(
			f.draftOfKind(findings.NodeForeign),
			f.draftOfKind(findings.NodeReverted),
			f.find((*draft).isBrokenPath),
		)
		if d != nil {
			d.fold(f.take(fault.kind)...)
		}
		return
	}

	start := sentence{
		"start %s; if it is running, check its network",
		"start %s; if they are running, check the network",
	}
	d := f.newDraft(Cause{
		Level: fault.kind.Level,
		Code:  fault.kind.Code,
		Next:  start.about(nodeList(down), len(down)),
	})
	d.fault, d.nodes = fault, down
	d.fold(f.take(fault.kind)...)
}

// faultExplaining returns the first draft that is a fault of one of the nodes, and accounts for a
// finding with this code. It returns nil if there is none.
func (f *grouper) faultExplaining(code string, nodes ...wire.NodeID) *draft {
	return f.find(func(d *draft) bool {
		if d.fault == nil {
			return false
		}
		hasFault := func(id wire.NodeID) bool { return slices.Contains(d.nodes, id) }
		hasCode := func(k *findings.Kind) bool { return k.Code == code }
		// The finding either reports the fault itself, or is one that follows from it.
		accountsForCode := d.Code == code || slices.ContainsFunc(d.fault.explains, hasCode)
		return accountsForCode && slices.ContainsFunc(nodes, hasFault)
	})
}

// isBrokenPath reports whether d says that the network keeps running nodes from connecting.
func (d *draft) isBrokenPath() bool {
	return d.Code == findings.PathOneWay.Code || d.Code == findings.PathTooNarrow.Code
}

// nodesOf returns the nodes that a finding is about.
func nodesOf(x protocol.Finding) []wire.NodeID {
	if a, b, isBrokenPath := survey.LinkOf(x); isBrokenPath {
		return []wire.NodeID{a, b}
	}
	if x.From != wire.NoNode {
		return []wire.NodeID{x.From, x.To}
	}
	if id := emit.Subject(x); id != wire.NoNode {
		return []wire.NodeID{id}
	}
	return nil
}
