package kept

import (
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// statusTexts says what each status means for the operator. None claims that the cluster has
// all of the data. None names a cause of the status "replaced": there are several, from a
// recovery to "keyspace set-aside", and the status does not tell them apart.
var statusTexts = map[ops.AsideStatus]string{
	ops.AsideUnknown:   "the cluster has never known %s, so this may be the only copy",
	ops.AsideNoReplica: "the cluster has no replica of %s, so this may be the only copy",
	ops.AsideReplaced:  "the cluster may lack writes of %s",
	ops.AsideUnchecked: "the cluster may lack writes of %s, which cannot be checked without the old catalog",
	ops.AsideDeleted:   "the cluster has deleted %s, so this may be the only copy",
	ops.AsideContinued: "the cluster knows of no lost write of %s, but cannot rule one out",
}

// Explain returns a clause for each status among groups, which are sorted by that.
func Explain(groups []ops.AsideGroup) (clauses []phrase.Phrase) {
	for _, alike := range ByStatus(groups) {
		text, known := statusTexts[alike[0].Status]
		if !known { // it is from a newer node
			text = "the cluster may lack writes of %s"
		}
		clauses = append(clauses, phrase.Of(text, NameGroups(alike)))
	}
	return clauses
}

// ByStatus splits groups, which are sorted by status, into runs with the same one.
func ByStatus(groups []ops.AsideGroup) (runs [][]ops.AsideGroup) {
	for len(groups) > 0 {
		n := slices.IndexFunc(groups, func(g ops.AsideGroup) bool { return g.Status != groups[0].Status })
		if n < 0 {
			n = len(groups)
		}
		runs, groups = append(runs, groups[:n]), groups[n:]
	}
	return runs
}

// NameGroups returns a phrase such as "keyspaces a, b and group 1".
func NameGroups(groups []ops.AsideGroup) phrase.Phrase {
	var names []string
	var others []wire.GroupID
	for _, g := range groups {
		if g.Keyspace != "" {
			names = append(names, g.Keyspace)
		} else {
			others = append(others, g.ID)
		}
	}
	var parts []phrase.Phrase
	if len(names) > 0 {
		parts = append(parts, phrase.Keyspaces(names))
	}
	if len(others) > 0 {
		parts = append(parts, phrase.List("group", others))
	}
	return phrase.Join(parts, " and ")
}
