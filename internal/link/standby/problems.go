package standby

import (
	"slices"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/server/survey"
)

// cause is one reason why the declaration is not true for some keyspaces. Its text follows their
// names, and NAME in next stands for one.
type cause struct {
	// kind is nil if the keyspace's link has a finding for it already.
	kind       *findings.Kind
	text, next string
}

var (
	ownData = cause{
		findings.StandbyConflict, "both this cluster and its source have data under the name, so it is not protected",
		"keep the data here with `flotilla keyspace copy` and delete the keyspace, or list it under `except` in the declaration",
	}
	emptyInTheWay = cause{
		findings.StandbyConflict, "an empty keyspace has the name here, so that of the source is not protected",
		"run `flotilla keyspace delete NAME` here, after which it is copied, or list it under `except` in the declaration",
	}
	followsAnother = cause{
		findings.StandbyConflict,
		"the name belongs to the copy of another source here, so that of the declared one is not protected",
		"delete the keyspace here, or list it under `except` in the declaration",
	}
	notFencedYet = cause{
		findings.StandbyConflict,
		"the other cluster has taken over and has not fenced this one yet, so both take writes",
		"keep clients away from this cluster, and see why the other does not reach it in `flotilla status` there",
	}
	bothFollow = cause{
		findings.StandbyConflict, "it is a follower at both clusters, so neither takes writes",
		"run `flotilla keyspace switch NAME --source-lost` at the cluster with the higher revision",
	}
	bothFenced = cause{
		findings.StandbyConflict, "it is fenced at both clusters, so neither takes writes",
		"unless a third cluster has taken over, run `etcdctl alarm disarm` at the one with the higher revision",
	}
	boundElsewhere = cause{
		findings.StandbyConflict,
		"one of its CAs is bound to another keyspace here, in which its clients would land after a failover",
		"have the clients name their keyspace, or run `flotilla keyspace trust NAME FILE --move-clients` here",
	}
	deletedThere = cause{
		findings.StandbyOrphan, "it was deleted at the source, and the copy here stays as it was",
		"if that was on purpose, run `flotilla keyspace delete NAME` here; if not, take over with `flotilla keyspace switch NAME --source-lost`",
	}
	missingThere = cause{
		findings.StandbyOrphan, "the source lacks it, as after it was rebuilt, so the copy here may be the only one",
		"take over with `flotilla keyspace switch --all --source-lost`, or restore the source",
	}
	sourceFollows = cause{
		findings.StandbyIncomplete, "it is a follower at the source, so it has no copy here",
		"it is copied once it has switched there; or list it under `except` in the declaration",
	}
	sourceFenced = cause{
		findings.StandbyIncomplete, "it is fenced at the source, so it has no copy here",
		"if the tenant has left, delete the keyspace at the source; if not, run `etcdctl alarm disarm` there",
	}
	unanswered = cause{
		findings.StandbyIncomplete, "no replica answers at one of the two clusters", "see `flotilla status` at both",
	}
	copying = cause{
		findings.StandbyIncomplete,
		"the first copy is not complete, so a failover would lack it",
		"wait; `flotilla keyspace list` shows the progress",
	}
	heldBack = cause{
		findings.StandbyIncomplete,
		"the source was rebuilt or restored and has other access rules than the copy, so no copy takes over its quota, settings or access for now",
		"repeat at the source what it has lost, such as a distrust or a suspension, and then apply the declaration again",
	}
	diverged = cause{text: "the copy has diverged"}
	replaced = cause{text: "the copy is of an earlier keyspace than the one that the source has under the name"}
)

// failed returns the cause for work that is tried again. err is that of one of the keyspaces.
func failed(work string, err error) cause {
	return cause{findings.StandbyIncomplete, work + ": " + err.Error(), "remove the cause; the cluster keeps trying"}
}

// problems has the keyspaces of each cause, so that a thousand of them make one finding. The zero
// value is ready.
type problems struct {
	causes []cause
	names  map[cause][]string
}

// add takes no name for a cause that concerns the whole cluster.
func (p *problems) add(c cause, names ...string) {
	if p.names == nil {
		p.names = map[cause][]string{}
	}
	if !slices.Contains(p.causes, c) {
		p.causes = append(p.causes, c)
	}
	p.names[c] = append(p.names[c], names...)
}

func (p *problems) describe(c cause) (text, next string) {
	switch names := p.names[c]; len(names) {
	case 0:
		return c.text, c.next
	case 1:
		return "keyspace " + names[0] + ": " + c.text, strings.ReplaceAll(c.next, "NAME", names[0])
	default:
		return survey.Names("keyspace", names) + ": " + c.text, c.next
	}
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

func (p *problems) sentences() (list []string) {
	for _, c := range p.causes {
		text, next := p.describe(c)
		list = append(list, strings.TrimSuffix(text+"; "+next, "; "))
	}
	return list
}
