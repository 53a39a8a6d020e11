package server

import (
	"maps"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// zoneFindings warns of nodes that may share a zone with others, although the cluster does not know
// it. Placement counts a node without a zone as a zone of its own, and compares names exactly. So
// it may give one real zone a majority of a group, and ZoneAtRisk would not notice.
func zoneFindings(v *catalog.View) (list []protocol.Finding) {
	var withoutZone []wire.NodeID
	spellings := map[string][]string{} // by the name in lower case
	for _, n := range v.Topology.Nodes {
		switch name := strings.ToLower(n.Zone); {
		case !v.Eligible(n) || n.Generation == 0:
			// The node takes no replicas, or has never started and so has not told its zone.
		case n.Zone == "":
			withoutZone = append(withoutZone, n.ID)
		case !slices.Contains(spellings[name], n.Zone):
			spellings[name] = append(spellings[name], n.Zone)
		}
	}

	const risk = "so the loss of one zone may cost a quorum"
	if len(withoutZone) > 0 && len(spellings) > 0 {
		list = append(list, emit.Finding(findings.ZoneUnclear,
			phrase.Of("other nodes have a zone, but not %s, "+risk, phrase.Nodes(withoutZone)),
			phrase.Next("give_zone", "restart each such node with --zone; "+
				"a node that shares no zone with others gets a zone of its own")))
	}
	for _, name := range slices.Sorted(maps.Keys(spellings)) {
		if zones := spellings[name]; len(zones) > 1 {
			list = append(list, emit.Finding(findings.ZoneUnclear,
				phrase.Of("%s differ only in case, and count as different, "+risk, phrase.List("zone", zones)),
				phrase.Next("spell_alike", "restart their nodes with one spelling of --zone")))
		}
	}
	return list
}
