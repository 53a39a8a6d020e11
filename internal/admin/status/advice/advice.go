// Package advice chooses the next step of a finding about keyspaces, where that step depends on
// their part in a standby.
//
// A cluster can be declared the standby of another, its source. The declaration (catalog.Standby)
// then manages the keyspaces that it covers: it sets the URLs of their links, and gives them the
// quota and the access of their originals. It would undo a command that changes one of those for a
// single keyspace. So such keyspaces get the command for the site: a change of the declaration, a
// command at the source, or one with --all.
//
// Whoever makes a finding about keyspaces calls Split with the step that suits a keyspace on its
// own. The table rules has all exceptions. The package does no I/O and reads no clock.
package advice

import (
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/phrase"
)

// Keyspace is what the choice of a step depends on.
type Keyspace struct {
	Name string
	// Link is nil if the keyspace has no source, or if that is not known.
	Link *protocol.KeyspaceLink
	// SourceDeleted says that the standby has seen the deletion of the keyspace's original.
	SourceDeleted bool
}

// Share has those keyspaces of a finding that have the same next step.
type Share struct {
	Names []string
	Next  phrase.Step
}

// These are the steps for a source that does not answer.
var (
	failOver = phrase.Next("fail_over", "check that cluster and the network to it; `flotilla keyspace list` shows each lag; "+
		"if it is lost, see `flotilla keyspace switch --all --source-lost`")
	finishAll = phrase.Next("finish_all", "this cluster has taken over, so keep clients away from the source; "+
		"if it has moved, declare its addresses with `flotilla apply --not-a-drill`; "+
		"if it is gone for good, run `flotilla keyspace finish --all --force`")
	// CheckSite is the step if no keyspace waits for a failover or for the end of its link.
	CheckSite = phrase.Next("check_site", "check that cluster and the network to it; "+
		"if it is gone for good and no keyspace here follows it, set `standby: none` with `flotilla apply`")

	// siteSteps has the most urgent first.
	siteSteps = []phrase.Step{failOver, finishAll, CheckSite}
)

// reportedElsewhere is the step of a problem that makes no finding, because another finding has a
// better step for it.
var reportedElsewhere = phrase.Step{}

// rule gives the keyspaces for which applies holds another step, in findings of some kinds.
type rule struct {
	kinds   []*findings.Kind
	applies func(subject) bool
	next    phrase.Step
}

func of(kinds ...*findings.Kind) []*findings.Kind { return kinds }

// rules is searched from the top, and the first match counts.
var rules = []rule{
	{of(findings.SourceReplaced), subject.isOrphan, reportedElsewhere},
	// A member counts only once it has served a read of the original, so no URL could help.
	{of(findings.SourceMembers), subject.hasLostOriginal, reportedElsewhere},
	{of(findings.SourceUnreachable), subject.awaitsFailover, failOver},
	{of(findings.SourceUnreachable, findings.SourceUnfenced), subject.hasFailedOver, finishAll},
	{of(findings.SourceUnreachable), subject.isOfSite, CheckSite},
	{of(findings.SourceWritten), subject.hasFailedOver, phrase.Next("reverse_or_finish_all",
		"copy what you need from the source; then declare it the standby of this cluster, with `flotilla apply` there, "+
			"or shut it down for good and run `flotilla keyspace finish --all --force`")},
	{of(findings.SourceMembers), subject.hasDeclaredURLs, phrase.Next("declare_members",
		"start the member that is down, or name every node of the source in the declaration, and run `flotilla apply`")},
	{of(findings.SourceMoved), subject.hasDeclaredURLs, phrase.Next("declare_moved",
		"find out where the clients write; name that cluster in the declaration, "+
			"or list the keyspace under `except`, and run `flotilla apply`")},
	{of(findings.SourceReplaced), subject.hasDeclaredURLs, phrase.Next("declare_or_copy_anew",
		"if the source has other addresses now, correct the declaration, and run `flotilla apply`; "+
			"to copy the tenant that has its name there now, run `flotilla keyspace set-aside {keyspace}` "+
			"and `flotilla keyspace reuse {keyspace}`, which revokes its certificates, "+
			"or with --keep-certificates keeps its clients")},
	{of(findings.KeyspaceSuspended), subject.mirrorsOriginal, phrase.Next("resume_at_source",
		"a copy is suspended while its original is, so run `flotilla keyspace resume {keyspace}` at the source")},
	{
		of(findings.KeyspaceFull, findings.KeyspaceFilling, findings.LinkQuota),
		subject.mirrorsOriginal,
		phrase.Next("free_quota_at_source", "a copy has the quota of its original, "+
			"so run `flotilla keyspace quota {keyspace} SIZE` at the source"),
	},
	{of(findings.KeyspaceFenced), subject.isCovered, phrase.Next("await_copy",
		"send the clients to the cluster that has taken over; the declaration turns this keyspace into its copy, "+
			"and another finding says why if it cannot")},
	// A keyspace that has taken over follows nothing any more, with or without a declaration.
	{
		of(findings.SourceUnreachable, findings.SourceSuspended, findings.SourceReplaced, findings.SourceRestored),
		subject.hasSwitched,
		phrase.Next("finish", "the keyspace has taken over, so keep clients away from the source; "+
			"if it is gone for good, run `flotilla keyspace finish {keyspace} --force`"),
	},
}

// Split divides the keyspaces of a finding by their next steps. own is the step for those to which
// no rule applies. declared is zero if the cluster is no standby.
func Split(declared catalog.Standby, kind *findings.Kind, own phrase.Step, keyspaces []Keyspace) (shares []Share) {
	for _, k := range keyspaces {
		next := subject{k, declared}.step(kind, own)
		if next == reportedElsewhere {
			continue
		}
		i := slices.IndexFunc(shares, func(s Share) bool { return s.Next == next })
		if i < 0 {
			i, shares = len(shares), append(shares, Share{Next: next})
		}
		shares[i].Names = append(shares[i].Names, k.Name)
	}
	for i, s := range shares {
		shares[i].Next = s.Next.For(s.Names...)
	}
	return shares
}

// subject is a keyspace, with the declaration of its cluster.
type subject struct {
	Keyspace
	declared catalog.Standby
}

func (s subject) step(kind *findings.Kind, own phrase.Step) phrase.Step {
	for _, r := range rules {
		if slices.Contains(r.kinds, kind) && r.applies(s) {
			return r.next
		}
	}
	return own
}

func (s subject) isCovered() bool { return s.declared.Covers(s.Name) }

// isOfSite reports whether the declaration covers the keyspace, and its link leads to the keyspace
// of the same name at the declared source. Status lacks the ids that could show another.
func (s subject) isOfSite() bool {
	const isAnother = false
	return s.Link != nil && s.isCovered() && linkwire.FollowsOriginal(s.Link.Source, s.declared.Of, s.Name, isAnother)
}

func (s subject) linkIs(state linkwire.State) bool {
	return s.Link != nil && s.Link.State == state.String()
}

func (s subject) hasSwitched() bool   { return s.linkIs(linkwire.Switched) }
func (s subject) hasFailedOver() bool { return s.isOfSite() && s.hasSwitched() }
func (s subject) isCopy() bool        { return s.isOfSite() && !s.hasSwitched() }
func (s subject) isOrphan() bool      { return s.isCopy() && s.SourceDeleted }

// awaitsFailover reports whether a failover would promote the keyspace.
func (s subject) awaitsFailover() bool {
	isComplete := s.linkIs(linkwire.Following) || s.linkIs(linkwire.Switching)
	return s.isCopy() && isComplete && !s.SourceDeleted
}

// hasDeclaredURLs reports whether the standby keeps the link at the declared URLs. It leaves alone
// a link that forwards writes or has diverged.
func (s subject) hasDeclaredURLs() bool {
	return s.isCopy() && !s.Link.Forward && !s.linkIs(linkwire.Diverged)
}

// mirrorsOriginal reports whether the standby gives the keyspace the quota and the access of its
// original. It does not once that original is gone.
func (s subject) mirrorsOriginal() bool { return s.isCopy() && !s.sourceIsReplaced() }

// hasLostOriginal reports whether the standby or the link has seen that the original is gone.
func (s subject) hasLostOriginal() bool { return s.isOrphan() || s.sourceIsReplaced() }

// sourceIsReplaced reports whether the link's URLs lead to something else than its source.
func (s subject) sourceIsReplaced() bool {
	isReplaced := func(p protocol.LinkProblem) bool { return p.Code == findings.SourceReplaced.Code }
	return s.Link != nil && slices.ContainsFunc(s.Link.Problems, isReplaced)
}

// IsAboutSite reports whether a share of a finding of this kind is reported as SiteUnreachable.
func (s Share) IsAboutSite(kind *findings.Kind) bool {
	return kind == findings.SourceUnreachable && slices.Contains(siteSteps, s.Next)
}

// SiteUnreachable returns the finding that a standby cannot reach its source. The finding names no
// node and no keyspace, so the cluster's status shows it only once, however many report it.
func SiteUnreachable(declared catalog.Standby, next phrase.Step) protocol.Finding {
	ports := strings.Join(declared.Of, ",")
	text := phrase.Of("the source of this standby does not answer, or lacks a quorum, at %s", ports)
	return emit.Finding(findings.SourceUnreachable, text, next)
}

// KeepMostUrgent removes each finding SiteUnreachable for which the list has another with a more
// urgent step. Each node knows only the keyspaces that it leads, so their steps can differ.
func KeepMostUrgent(list []protocol.Finding) []protocol.Finding {
	// rank is negative for any other finding.
	rank := func(f protocol.Finding) int {
		if f.Code != findings.SourceUnreachable.Code {
			return -1
		}
		return slices.IndexFunc(siteSteps, func(s phrase.Step) bool { return s.Name == f.Facts.Step })
	}
	best := len(siteSteps)
	for _, f := range list {
		if rank(f) >= 0 {
			best = min(best, rank(f))
		}
	}
	return slices.DeleteFunc(list, func(f protocol.Finding) bool { return rank(f) > best })
}

var (
	resume     = phrase.Next("resume", "let the clients in again with `flotilla keyspace resume {keyspace}`")
	resumeCopy = phrase.Next("resume", "let it catch up with `flotilla keyspace resume {keyspace}`")
)

// IsSuspension reports whether f is one of the findings that Suspensions makes.
func IsSuspension(f protocol.Finding) bool {
	return f.Code == findings.KeyspaceSuspended.Code || f.Code == findings.LinkSuspended.Code
}

// Suspensions returns the findings about the suspended keyspaces of a catalog, and about the links
// that have stopped with them. Such a link reports neither a lag nor a problem of its own. known
// has the keyspaces whose links the caller knows.
func Suspensions(view *catalog.View, known []protocol.KeyspaceStatus) (list []protocol.Finding) {
	links := map[string]*protocol.KeyspaceLink{}
	for i := range known {
		links[known[i].Name] = known[i].Link
	}
	var suspended, paused []Keyspace
	for g := range view.Live() {
		// A keyspace that is set aside is suspended too, which needs no warning.
		if !g.Access.Suspended || g.Stage().IsSetAside() {
			continue
		}
		k := Keyspace{Name: g.Name, Link: links[g.Name]}
		suspended = append(suspended, k)
		follows := k.Link != nil && k.Link.State != linkwire.Switched.String()
		if follows && view.PausesLink(g.ID) {
			paused = append(paused, k)
		}
	}

	for _, s := range Split(view.Standby(), findings.KeyspaceSuspended, resume, suspended) {
		format := "%s are suspended, and refuse all clients"
		if len(s.Names) == 1 {
			format = "%s is suspended, and refuses all clients"
		}
		text := phrase.Of(format, phrase.Keyspaces(s.Names))
		list = append(list, emit.Finding(findings.KeyspaceSuspended, text, s.Next))
	}
	for _, s := range Split(view.Standby(), findings.LinkSuspended, resumeCopy, paused) {
		text := phrase.Of("a suspension has stopped the copying to %s, so a failover would lack all writes since",
			phrase.Keyspaces(s.Names))
		list = append(list, emit.Finding(findings.LinkSuspended, text, s.Next))
	}
	return list
}
