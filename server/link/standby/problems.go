package standby

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
)

// cause is one reason why a standby does not protect some keyspaces as it should.
//
// The declaration is the operator's list of what to copy. In the texts below, "here" is the standby
// and "there" is the source. A copy is a "follower" until it switches, that is, begins to take
// writes itself. The keyspace that it has replaced is then "fenced", and refuses writes.
//
// The cluster's status shows each cause as one finding. That has the names of the keyspaces, then
// text, and then the advice in next. The first argument of phrase.Next is a name for the advice. In
// the advice, {keyspace} stands for a keyspace's name.
type cause struct {
	// kind is the kind of the finding. It is nil for a cause that makes no finding, because the
	// keyspace's link to its source reports the problem already.
	kind *findings.Kind
	text phrase.Phrase
	next phrase.Step
}

// setAsideOrExcept is the advice for a keyspace that is in the way of a copy. No advice here
// deletes a keyspace, because the comparison cannot know that its data exists elsewhere.
const setAsideOrExcept = "run `flotilla keyspace set-aside {keyspace}` here, which keeps its data under another name, " +
	"and then " + reuseEitherWay + ", after which the source's keyspace is copied; " +
	"or list it under `except` in the declaration"

// reuseEitherWay is certauth.ReuseAdvice for a phrase.
const reuseEitherWay = "`flotilla keyspace reuse {keyspace} --keep-certificates` (keeps its clients) or " +
	"`flotilla keyspace reuse {keyspace}` (revokes their certificates)"

// neitherTakesWrites makes a conflict a fault. Each cluster by itself counts such a keyspace as one
// that the other serves, so nothing else in the status would show that it is down.
const neitherTakesWrites = true

var (
	// These are the fixed causes. StandbyConflict means that the two clusters disagree about a
	// keyspace. StandbyOrphan means that a copy has no keyspace at the source any more.
	// StandbyIncomplete means that a copy is missing or not up to date.
	ownData = cause{
		findings.StandbyConflict,
		phrase.Words("both this cluster and its source have data under the name, so it is not protected"),
		phrase.Next("own_data", "both take writes, so first find out which one has its clients' latest writes. "+
			"Run `flotilla keyspace set-aside {keyspace}` at the cluster whose data is not wanted, or list the name under `except`"),
	}
	emptyInTheWay = cause{
		findings.StandbyConflict,
		phrase.Words("an empty keyspace has the name here, so the source's keyspace is not protected"),
		phrase.Next("empty_in_the_way", setAsideOrExcept),
	}
	followsAnother = cause{
		findings.StandbyConflict,
		phrase.Words("the name belongs to the copy of another source here, so the declared source's keyspace is not protected"),
		phrase.Next("follows_another", setAsideOrExcept),
	}
	nameReserved = cause{
		findings.StandbyConflict,
		phrase.Words("the name is reserved here for another tenant, so the keyspace of the source is not protected"),
		phrase.Next("name_reserved", "run "+reuseEitherWay+" here, after which it is copied; "+
			"or list it under `except` in the declaration"),
	}
	notFencedYet = cause{
		findings.StandbyConflict,
		phrase.Words("the other cluster has taken over and has not fenced this one yet, so both take writes"),
		phrase.Next("not_fenced_yet", "keep clients away from this cluster, and see in `flotilla status` at the other why it has not fenced; "+
			"if it never will, run `flotilla keyspace set-aside {keyspace}` here"),
	}
	bothFollow = cause{
		findings.StandbyConflict.FaultIf(neitherTakesWrites),
		phrase.Words("it is a follower at both clusters, so neither takes writes"),
		phrase.Next("both_follow", "run `flotilla keyspace switch {keyspace} --source-lost` at the cluster with the higher revision"),
	}
	bothFenced = cause{
		findings.StandbyConflict.FaultIf(neitherTakesWrites),
		phrase.Words("it is fenced at both clusters, so neither takes writes"),
		phrase.Next("both_fenced", "unless a third cluster has taken over, run `etcdctl alarm disarm` at the one with the higher revision"),
	}
	boundElsewhere = cause{
		findings.StandbyConflict,
		phrase.Words("one of its CAs is bound to another keyspace here, in which its clients would land after a failover"),
		phrase.Next("bound_elsewhere", "have the clients name their keyspace, or run `flotilla keyspace trust {keyspace} FILE --move-clients` here"),
	}
	deletedThere = cause{
		findings.StandbyOrphan,
		phrase.Words("it was deleted at the source, and the copy here stays as it was"),
		phrase.Next("deleted_there", "if that was on purpose, run `flotilla keyspace set-aside {keyspace}` here; "+
			"if not, take over with `flotilla keyspace switch {keyspace} --source-lost`"),
	}
	missingThere = cause{
		findings.StandbyOrphan,
		phrase.Words("the source lacks it, as after it was rebuilt, so the copy here may be the only one"),
		phrase.Next("missing_there", "take over with `flotilla keyspace switch --all --source-lost`, or restore the source"),
	}
	sourceFollows = cause{
		findings.StandbyIncomplete,
		phrase.Words("it is a follower at the source, so it has no copy here"),
		phrase.Next("source_follows", "it is copied once it has switched there; or list it under `except` in the declaration"),
	}
	sourceFenced = cause{
		findings.StandbyIncomplete,
		phrase.Words("it is fenced at the source, so it has no copy here"),
		phrase.Next("source_fenced", "if the tenant has left, run `flotilla keyspace set-aside {keyspace}` at the source; "+
			"if not, run `etcdctl alarm disarm` there"),
	}
	unanswered = cause{
		findings.StandbyIncomplete,
		phrase.Words("no replica answers at one of the two clusters"),
		phrase.Next("unanswered", "see `flotilla status` at both"),
	}
	copying = cause{
		findings.StandbyIncomplete,
		phrase.Words("the first copy is not complete, so a failover would lack it"),
		phrase.Next("copying", "wait; `flotilla keyspace list` shows the progress"),
	}
	heldBack = cause{
		findings.StandbyIncomplete,
		phrase.Words("the source was rebuilt or restored and has other access rules than the copy, " +
			"so no copy adopts its quota, settings or access for now"),
		phrase.Next("held_back", "repeat at the source what it has lost, such as a distrust or a suspension, and then apply the declaration again"),
	}
	diverged = cause{text: phrase.Words("the copy has diverged")}
	replaced = cause{text: phrase.Words("the copy is of an earlier keyspace than the one that now has this name at " +
		"the source")}
)

// failed returns the cause for work that has failed and will be tried again. work describes it. If
// it has failed for several keyspaces, err is the error of one of them.
func failed(work string, err error) cause {
	return cause{
		findings.StandbyIncomplete,
		phrase.Of("%s: %v", work, err),
		phrase.Next("remove_cause", "remove the cause; the cluster keeps trying"),
	}
}

// problems collects the keyspaces of each cause, so that a thousand keyspaces with the same cause
// make one finding. The zero value is ready for use.
type problems struct {
	causes []cause
	names  map[cause][]string
}

// add records that a cause applies to some keyspaces. Pass no name for a cause that concerns the
// whole cluster.
func (p *problems) add(c cause, names ...string) {
	if p.names == nil {
		p.names = map[cause][]string{}
	}
	if !slices.Contains(p.causes, c) {
		p.causes = append(p.causes, c)
	}
	p.names[c] = append(p.names[c], names...)
}

// describe returns the text of c with the names of its keyspaces, and its advice. The advice has
// the keyspace's name filled in if there is exactly one.
func (p *problems) describe(c cause) (text phrase.Phrase, next phrase.Step) {
	names := p.names[c]
	if len(names) == 0 {
		return c.text, c.next
	}
	return phrase.Of("%s: %s", phrase.Keyspaces(names), c.text), c.next.For(names...)
}

func (p *problems) findings() (list []protocol.Finding) {
	for _, c := range p.causes {
		text, next := p.describe(c)
		if c.kind != nil {
			list = append(list, emit.Finding(c.kind, text, next))
		}
	}
	return list
}

// sentences returns each cause as plain text, followed by its advice if it has any. Unlike
// findings, it includes the causes whose kind is nil.
func (p *problems) sentences() (list []string) {
	for _, c := range p.causes {
		text, next := p.describe(c)
		if next.Name == "" {
			list = append(list, text.Long)
		} else {
			list = append(list, text.Long+"; "+next.String())
		}
	}
	return list
}
