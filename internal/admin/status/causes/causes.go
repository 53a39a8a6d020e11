// Package causes groups the findings of a status by their causes, for the first screen of `flotilla
// status` and for the status page. To fold a finding is to list it under a cause.
//
// Two stopped nodes raise four findings: about the nodes, the metadata group, the groups without a
// leader, and the replicas that are not replaced. Programs need each of them. A person needs "Nodes
// 1 and 3 are down, so 1,004 keyspaces take no writes", and one next step.
//
// The function Of folds the findings in three passes: first those that a faulty node explains
// (nodes.go), then those about groups that are in trouble (groups.go), and then the rest. Every
// finding belongs to exactly one cause, so none is lost.
//
// The package reads nothing but the status, so a new version of the command can explain the status
// of older nodes. A finding normally has findings.Facts, which give a short text and identify its
// next step. The findings of embedders have no facts, and are shown with their full text. The
// package does no I/O and reads no clock.
package causes

import (
	"cmp"
	"slices"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/admin/status/survey"
	"flotilla/raft/wire"
)

// Overview summarizes a status: how many keyspaces work, and what has to be put right.
type Overview struct {
	// KeyspacesInUse counts all keyspaces, except those that a restore has set aside.
	KeyspacesInUse int64 `json:"keyspaces_in_use"`
	// KeyspacesAvailable counts the keyspaces in use that refuse no requests. A keyspace that
	// follows a source counts too, though it accepts no writes. None counts without an etcd port.
	KeyspacesAvailable int64 `json:"keyspaces_available"`
	// Causes lists the causes, the most urgent first.
	Causes []Cause `json:"causes"`
}

// Cause is one problem to put right, with all the findings that it explains.
type Cause struct {
	// Level is the severity: a warning, a fault or an outage. It is the worst among the cause's
	// findings and its effect on groups. Code names the entry in the troubleshooting guide.
	Level string `json:"level"`
	Code  string `json:"code"`
	// Text names the cause and its effect. Detail may quote an error. Next tells the operator what
	// to do.
	Text    string `json:"text"`
	Detail  string `json:"detail,omitzero"`
	Next    string `json:"next"`
	Runbook string `json:"runbook,omitzero"`
	// Findings lists first the findings that report the cause, and then those that report its
	// consequences.
	Findings []protocol.Finding `json:"findings"`
}

// draft is a cause that is still collecting its nodes, groups and findings.
type draft struct {
	Cause
	// fault is set if the cause is a fault of nodes, such as being down (see nodeFaults). nodes are
	// the nodes that the cause's findings are about.
	fault *nodeFault
	nodes []wire.NodeID
	// directCount counts the direct findings, which report the cause itself and not one of its
	// consequences. firstDirect is the first of them.
	directCount int
	firstDirect protocol.Finding
	// likewise has the further keyspaces or nodes to which the next step of firstDirect applies.
	likewise []string
	// groups has the groups that are in trouble because of this cause, by their state, such as
	// protocol.GroupLeaderless.
	groups map[string][]*protocol.GroupStatus
}

// grouper sorts the findings of one status under their causes. It is the working state of Of.
type grouper struct {
	st *protocol.Status
	// nameOf returns the name of a group's keyspace, or "".
	nameOf func(wire.GroupID) string
	// setAside has the groups of the keyspaces for which serving.IsSetAside holds.
	setAside map[wire.GroupID]bool
	drafts   []*draft
	// unassigned holds the findings that have no cause yet.
	unassigned []protocol.Finding
}

// Of returns the overview of a cluster's status, which it does not change. Call it before the
// status's lists of groups or keyspaces are cut short.
func Of(st *protocol.Status) Overview {
	f := grouper{st: st, nameOf: st.Names(), unassigned: slices.Clone(st.Findings)}
	f.setAside = setAsideGroups(st.Keyspaces)
	f.foldNodeFaults()
	f.foldGroups()
	f.foldOthers()
	for _, d := range f.drafts {
		f.describe(d)
	}

	// Sort by level, then by the number of groups that the cause has stopped, and then by the order
	// of the table of findings.
	slices.SortStableFunc(f.drafts, func(a, b *draft) int {
		return cmp.Or(
			urgency(a.Level)-urgency(b.Level),
			len(b.stoppedGroups())-len(a.stoppedGroups()),
			findings.Rank(a.Code)-findings.Rank(b.Code),
		)
	})
	o := Overview{
		KeyspacesInUse:     st.KeyspaceTotals.Count,
		KeyspacesAvailable: st.KeyspaceTotals.Count,
		Causes:             []Cause{},
	}
	for _, d := range f.drafts {
		o.Causes = append(o.Causes, d.Cause)
	}

	// Both counts start at the total. Subtract from both those that a restore has set aside.
	// Subtract from the available ones those that have an obstacle to serving, unless they merely
	// follow a source, or the obstacle lasts only seconds (Brief), and those that fail at some
	// node.
	failsSomewhere := failingAtSomeNode(st)
	for _, k := range st.Keyspaces {
		switch obstacle := serving.Check(k); {
		case f.setAside[k.Group]:
			o.KeyspacesInUse--
			o.KeyspacesAvailable--
		case obstacle != serving.None && obstacle != serving.Following && !obstacle.Brief, failsSomewhere[k.Group]:
			o.KeyspacesAvailable--
		}
	}
	if f.draftOfKind(findings.NoEtcdPort) != nil {
		o.KeyspacesAvailable = 0
	}
	return o
}

// failingAtSomeNode returns the groups whose writes fail at some node, whatever their state says.
// That node has no way to their leader, or waits behind their seal.
func failingAtSomeNode(st *protocol.Status) map[wire.GroupID]bool {
	failing := map[wire.GroupID]bool{}
	for _, groups := range survey.CutOffFromLeaders(st) {
		for _, id := range groups {
			failing[id] = true
		}
	}

	var sealed []string
	for _, f := range st.Findings {
		if f.Code == findings.KeyspaceSealed.Code {
			sealed = append(sealed, strings.Fields(f.Facts.Target)...)
		}
	}
	for _, k := range st.Keyspaces {
		if slices.Contains(sealed, k.Name) {
			failing[k.Group] = true
		}
	}
	return failing
}

// urgency maps a level to a number that is lower for a worse level. An unknown level counts as a
// warning, as it does for the overall verdict of a status.
func urgency(level string) int {
	switch level {
	case protocol.LevelOutage:
		return -2
	case protocol.LevelFault:
		return -1
	}
	return 0
}

// take removes and returns the findings of a kind that have no cause yet.
func (f *grouper) take(kind *findings.Kind) (taken []protocol.Finding) {
	f.unassigned = slices.DeleteFunc(f.unassigned, func(x protocol.Finding) bool {
		if x.Code == kind.Code {
			taken = append(taken, x)
		}
		return x.Code == kind.Code
	})
	return taken
}

// find returns the first draft for which match holds, or nil.
func (f *grouper) find(match func(*draft) bool) *draft {
	if i := slices.IndexFunc(f.drafts, match); i >= 0 {
		return f.drafts[i]
	}
	return nil
}

// draftOfKind returns the first draft of a kind, or nil.
func (f *grouper) draftOfKind(kind *findings.Kind) *draft {
	return f.find(func(d *draft) bool { return d.Code == kind.Code })
}

// newDraft adds a cause that has no findings yet.
func (f *grouper) newDraft(c Cause) *draft {
	c.Findings = []protocol.Finding{}
	d := &draft{Cause: c, groups: map[string][]*protocol.GroupStatus{}}
	f.drafts = append(f.drafts, d)
	return d
}

// addDirect records x as a direct finding: one that reports a cause itself, and not a consequence
// of one. x joins an existing draft of its kind that has the same next step, and otherwise begins a
// new one. addDirect returns that draft.
func (f *grouper) addDirect(x protocol.Finding) *draft {
	d := f.find(func(d *draft) bool { return d.directCount > 0 && sharesStep(d.firstDirect, x) })
	if d == nil {
		d = f.newDraft(Cause{Level: x.Level, Code: x.Code, Text: cmp.Or(x.Facts.Short, x.Text), Next: x.Next})
		d.firstDirect = x
	}
	for _, id := range nodesOf(x) {
		if !slices.Contains(d.nodes, id) {
			d.nodes = append(d.nodes, id)
		}
	}
	d.noteTarget(x.Facts.Target)
	d.directCount++
	d.fold(x)
	return d
}

func setAsideGroups(keyspaces []protocol.KeyspaceStatus) map[wire.GroupID]bool {
	groups := map[wire.GroupID]bool{}
	for _, k := range keyspaces {
		if serving.IsSetAside(k) {
			groups[k.Group] = true
		}
	}
	return groups
}

// noteTarget adds the target of a direct finding's step to d.likewise, unless d names it already.
func (d *draft) noteTarget(target string) {
	isNamed := target == d.firstDirect.Facts.Target || slices.Contains(d.likewise, target)
	if target != "" && !isNamed {
		d.likewise = append(d.likewise, target)
	}
}

// sharesStep reports whether two findings are of one kind and advise the same next step, for the
// same target, such as a keyspace. Unlike emit.SameStep, it treats keyspaces whose names differ
// only in their digits as one target. So findings about tenant-1 to tenant-1000 make one cause, and
// do not fill the screen.
func sharesStep(a, b protocol.Finding) bool {
	dropDigit := func(r rune) rune {
		if '0' <= r && r <= '9' {
			return -1
		}
		return r
	}
	a.Facts.Target = strings.Map(dropDigit, a.Facts.Target)
	b.Facts.Target = strings.Map(dropDigit, b.Facts.Target)

	// Findings without facts are compared by the text of their next step. Drop the digits there
	// too, so that the id of the node makes no difference.
	a.Next = strings.Map(dropDigit, a.Next)
	b.Next = strings.Map(dropDigit, b.Next)
	return emit.SameStep(a, b)
}

// fold lists findings under d, and raises the level of d to the worst of theirs.
func (d *draft) fold(list ...protocol.Finding) {
	for _, x := range list {
		d.Findings = append(d.Findings, x)
		d.raise(x.Level)
	}
}

// raise sets the level of d to level, if that is worse.
func (d *draft) raise(level string) {
	if urgency(level) < urgency(d.Level) {
		d.Level = level
	}
}

// stoppedGroups returns the groups that accept no writes because of d.
func (d *draft) stoppedGroups() []*protocol.GroupStatus {
	return slices.Concat(d.groups[protocol.GroupLeaderless], d.groups[protocol.GroupStuck])
}

// foldOthers gives a cause to the findings that are left. If the table consequences says that a
// finding follows from another, it is folded under that one's cause. Any other finding becomes a
// cause itself.
func (f *grouper) foldOthers() {
	for _, c := range consequences {
		for _, x := range f.take(c.cause) {
			f.addDirect(x)
		}
		if d := f.draftOfKind(c.cause); d != nil && (!c.inOutage || len(d.stoppedGroups()) > 0) {
			for _, kind := range c.results {
				d.fold(f.take(kind)...)
			}
		}
	}
	for _, x := range f.unassigned {
		f.addDirect(x)
	}
}

// consequences lists the kinds of findings that result from another kind, whichever node reports
// them. If inOutage is set, a row applies only if its cause has stopped the writes of some group.
var consequences = []struct {
	cause    *findings.Kind
	results  kinds
	inOutage bool
}{
	{cause: findings.NodeDown, results: kinds{findings.ReplacementHeld}},
	{cause: findings.NodeDown, results: kinds{findings.NodeCutOff, findings.BackupBehind}, inOutage: true},
	{cause: findings.PathTooNarrow, results: ofLostContact, inOutage: true},
	{cause: findings.PathOneWay, results: ofLostContact, inOutage: true},
	{cause: findings.Disk, results: kinds{findings.GrowthRefused}},
	{cause: findings.GrowthRefused, results: kinds{findings.DiskLow, findings.DiskFilling}},
	{cause: findings.BackupFailing, results: kinds{findings.BackupBehind, findings.BackupUnguarded}},
	{cause: findings.Versions, results: kinds{findings.UpgradePending}},
}

// ofLostContact are the findings that follow if broken paths have cost a quorum.
var ofLostContact = kinds{findings.ReplacementHeld, findings.NodeCutOff, findings.BackupBehind}

type kinds = []*findings.Kind
