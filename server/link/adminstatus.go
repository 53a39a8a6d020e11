package link

import (
	"fmt"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/advice"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/textutil"
)

// This file describes links for the cluster's status. Every replica knows the stored part of its
// link (storedStatus). Only the keyspace's leader talks to the source, so only it has a Report with
// the lag and the problems (measuredStatus). Findings turns those problems into findings, each with
// a next step for the operator.
//
// A problem is identified by a code, which is both a Kind of this package and the Code of a kind of
// finding.

// behindAfter is the lag above which a link is reported as behind. It is longer than an election
// takes, in this cluster or at the source.
const behindAfter = 30 * time.Second

// These are the codes of two problems that a Report does not list. measuredStatus derives them from
// the link's state and its lag.
var diverged, behind = findings.LinkDiverged.Code, findings.LinkBehind.Code

// problemKind is a kind of finding about a link, with the text of its next step.
type problemKind struct {
	*findings.Kind
	next string
}

func isKnownProblem(code string) bool {
	return slices.ContainsFunc(problemKinds, func(p problemKind) bool { return p.Code == code })
}

// problemKinds has the kind and the next step of every finding about a link, the most severe first.
// Package advice has other steps for the keyspaces of a standby, and for those that have switched.
var problemKinds = []problemKind{
	{findings.SourceDisarmed, "stop whatever has lifted the fence, or shut the source down; `flotilla keyspace switch {keyspace}` checks the fence"},
	{findings.SourceStillFenced, "the source may refuse writes: make it reachable from the nodes, which then lift the alarm"},
	{
		findings.SourceWritten,
		"copy what you need from the source; then make it the standby of this cluster, " +
			"or shut it down for good and run `flotilla keyspace finish {keyspace} --force`",
	},
	{findings.SourceUnfenced, "keep clients away from the source; if it is gone for good, run `flotilla keyspace finish {keyspace} --force`"},
	{findings.LinkDiverged, "`flotilla keyspace show {keyspace}` names the key; check the source, then copy it again with `flotilla keyspace follow {keyspace}`"},
	{
		findings.SourceRestored,
		"the keyspace may have writes that the source has lost; " +
			"`flotilla keyspace follow {keyspace} --anew` sets it aside, and copies the source again",
	},
	{findings.SourceMoved, "find out where the clients write, and follow that with `flotilla keyspace follow {keyspace} --from URLS --anew`"},
	{findings.SourceReplaced, "correct the URLs with `flotilla keyspace follow {keyspace} --from URLS`, or add --anew to set the copy aside for one of that cluster; " +
		"if that is another tenant, first run `flotilla keyspace set-aside {keyspace}` and `flotilla keyspace reuse {keyspace}`, " +
		"which revokes its certificates, or with --keep-certificates keeps its clients"},
	{findings.SourceSuspended, "resume the keyspace at its cluster, or take over with `flotilla keyspace switch {keyspace} --source-lost`"},
	{findings.SourceCredentials, "correct the files in the directory of credentials on every node; no restart is needed"},
	{findings.LinkQuota, "raise the quota with `flotilla keyspace quota {keyspace} SIZE`"},
	{findings.SourceUnreachable, "check the source and the network to it; the keyspace catches up by itself once the source answers"},
	{findings.LinkStalled, "see the node's log; it keeps trying"},
	{findings.LinkBehind, "check the bandwidth to the source, and the disks and CPU of the keyspace's nodes"},
	{findings.LinkVoters, "correct the credentials or the firewall at that node, so that it can lead the keyspace"},
	{findings.SourceMembers, "start the member that is down, or name every member with `flotilla keyspace follow {keyspace} --from URLS`"},
}

// ledLinks returns the status of each link whose keyspace this node leads, sorted by name.
func (a Admin) ledLinks() (list []protocol.KeyspaceStatus) {
	for _, r := range a.Manager.Reports() {
		list = append(list, protocol.KeyspaceStatus{
			Name:  r.Name,
			Group: r.Group,
			Link:  measuredStatus(r),
		})
	}
	return list
}

// WithLinks implements part.Links. Every replica reports its link, so that a link without a leader
// is shown too.
func (a Admin) WithLinks(list []protocol.KeyspaceStatus) []protocol.KeyspaceStatus {
	led := map[flotilla.GroupID]*protocol.KeyspaceLink{}
	for _, r := range a.Manager.reportsAmong(list) {
		led[r.Group] = measuredStatus(r)
	}
	for i := range list {
		k := &list[i]
		k.Link = led[k.Group]
		// Another node leads the keyspace, or none does. Measured means that this node has figures
		// from its own replica, which also has the stored link.
		if k.Link == nil && k.Measured {
			if l, _ := a.Keyspaces.LocalLink(k.Group); l.State != linkwire.None {
				k.Link = storedStatus(l)
				if l.State == linkwire.Following && a.hasLostName(k.Group) {
					k.Link.State = stopped
				}
			}
		}
	}
	return list
}

// stopped is shown as the state of a link that no leader will run again.
const stopped = "stopped"

// hasLostName reports whether a keyspace was replaced or set aside.
func (a Admin) hasLostName(id flotilla.GroupID) bool {
	g, _ := a.Keyspaces.Host().View().FindGroup(id)
	return g.Stage().HasLostName() || g.WasResumed()
}

// storedStatus describes the replicated part of a link.
func storedStatus(l linkwire.Link) *protocol.KeyspaceLink {
	return &protocol.KeyspaceLink{
		State:            l.State.String(),
		SinceUnixMS:      max(l.Since, 0),
		Source:           l.Endpoints,
		Forward:          l.Forward,
		ComparedRevision: l.Compared,
		ComparedUnixMS:   max(l.ComparedAt, 0),
		FinalRevision:    l.Final,
		Promoted:         l.Promoted,
	}
}

// measuredStatus describes a link as its leader sees it. It adds to the stored status what only the
// leader knows, such as the lag. The problems come in this order: a divergence, what keeps the link
// from working now (r.Troubles), an unexplained lag, and what would matter only after a failure
// (r.Warnings).
func measuredStatus(r Report) *protocol.KeyspaceLink {
	l := storedStatus(r.Link)
	l.Measured = true
	l.SourceRevision = r.SourceRevision
	l.CopiedBytes = r.CopiedBytes
	l.LagMS = max(r.Lag.Milliseconds(), 0)
	l.LagConfirmed = r.Confirmed
	if r.Link.State == linkwire.Diverged {
		addProblem(l, diverged, "it differs from its source: "+r.Link.Reason)
	}

	for _, problem := range r.Troubles {
		addProblem(l, string(problem.Kind), problem.Detail)
	}
	// Report a lag only if no other problem explains it.
	if len(l.Problems) == 0 && r.Lag > behindAfter && r.Link.State != linkwire.Copying {
		addProblem(l, behind, fmt.Sprintf("it is %v behind its source", r.Lag.Round(time.Second)))
	}

	for _, warning := range r.Warnings {
		addProblem(l, string(warning.Kind), warning.Detail)
	}
	return l
}

// addProblem lists a problem in l, unless l has one with that code already.
func addProblem(l *protocol.KeyspaceLink, code, text string) {
	if !isKnownProblem(code) {
		code = string(Stalled)
	}
	// The status is shown to people who may not read keys.
	if mayQuoteKey(Kind(code)) {
		text = textutil.Redact(text)
	}
	if _, listed := problemOf(l, code); !listed {
		l.Problems = append(l.Problems, protocol.LinkProblem{Code: code, Text: text})
	}
}

// mayQuoteKey reports whether the text of a problem of this kind may quote a key.
func mayQuoteKey(kind Kind) bool {
	switch kind {
	case Unreachable, Credentials, Suspended, Replaced, VoterCutOff, MembersMissed:
		return false
	}
	return true
}

func problemOf(l *protocol.KeyspaceLink, code string) (text string, found bool) {
	for _, p := range l.Problems {
		if p.Code == code {
			return p.Text, true
		}
	}
	return "", false
}

// Findings returns the findings about the links of the keyspaces that this node leads. They are
// warnings, because a source is no part of the cluster. But if neither a copy nor its source takes
// writes, each side counts on the other, and only this one can tell. That is a fault.
func (a Admin) Findings() []protocol.Finding {
	m := a.Manager
	var led []advice.Keyspace
	unserved := map[string]bool{}
	for _, r := range m.Reports() {
		led = append(led, advice.Keyspace{Name: r.Name, Link: measuredStatus(r), SourceDeleted: SourceDeleted(r.Link)})
		unserved[r.Name] = r.Unserved
	}
	host := a.Keyspaces.Host()
	return findingsOf(host.NodeID(), led, unserved, host.View().Standby())
}

// findingsOf returns one finding for each kind of problem that the links in led have, and for each
// next step. unserved has Report.Unserved by name. declared is zero unless the cluster is a
// standby.
func findingsOf(
	self flotilla.NodeID, led []advice.Keyspace, unserved map[string]bool, declared catalog.Standby,
) (list []protocol.Finding) {
	for _, p := range problemKinds {
		var affected []advice.Keyspace
		texts := map[string]string{}
		for _, k := range led {
			if text, found := problemOf(k.Link, p.Code); found {
				affected = append(affected, k)
				texts[k.Name] = text
			}
		}

		for _, share := range advice.Split(declared, p.Kind, phrase.Next(p.Code, p.next), affected) {
			if share.IsAboutSite(p.Kind) {
				list = append(list, advice.SiteUnreachable(declared, share.Next))
				continue
			}
			text := p.describe(self, share.Names, texts[share.Names[0]])
			down := slices.DeleteFunc(slices.Clone(share.Names), func(name string) bool { return !unserved[name] })
			if len(down) > 0 && p.MayBeFault {
				text = phrase.Of("%s; neither side takes the writes of %s", text, phrase.Keyspaces(down))
			}
			list = append(list, emit.OnNode(self, p.FaultIf(len(down) > 0), text, share.Next))
		}
	}
	return list
}

// describe gives the problem of the first keyspace in full, and only names the other keyspaces.
func (p problemKind) describe(self flotilla.NodeID, names []string, ofFirst string) phrase.Phrase {
	text := phrase.Of("keyspace %s, led by node %d: %s", names[0], self, ofFirst)
	if len(names) == 1 {
		return text
	}
	format := "%s; likewise %s"
	if Kind(p.Code) == Written {
		format = "%s; `flotilla keyspace show NAME` names what is missing in %s"
	}
	return phrase.Of(format, text, phrase.Keyspaces(names[1:]))
}
