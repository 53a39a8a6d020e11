package survey

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/raft/wire"
)

// CutOffFromLeaders returns, for each node that runs, the groups whose leader it has no connection
// to. Those groups take no writes there.
func CutOffFromLeaders(st *protocol.Status) map[wire.NodeID][]wire.GroupID {
	unreached := map[wire.NodeID]map[wire.NodeID]bool{}
	for _, f := range st.Findings {
		if f.Code != findings.LinkDown.Code || f.Facts.Subject != wire.NoNode {
			continue // a path with a subject has a detour through that node
		}
		for _, ends := range [][2]wire.NodeID{{f.From, f.To}, {f.To, f.From}} {
			if unreached[ends[0]] == nil {
				unreached[ends[0]] = map[wire.NodeID]bool{}
			}
			unreached[ends[0]][ends[1]] = true
		}
	}

	cutOff := map[wire.NodeID][]wire.GroupID{}
	for _, g := range st.Groups {
		if g.Leader == wire.NoNode {
			continue
		}
		for node := range unreached[g.Leader] {
			cutOff[node] = append(cutOff[node], g.ID)
		}
	}
	return cutOff
}

// DetourThrough returns the finding of a detour that one of the nodes in stops or mayStop carries,
// and whose two ends go on. Without it, each end may fail the keyspaces that the other leads, even
// if no quorum is lost.
func DetourThrough(st *protocol.Status, stops []wire.NodeID, mayStop ...wire.NodeID) (_ protocol.Finding, found bool) {
	for _, f := range st.Findings {
		losesThird := slices.Contains(stops, f.Facts.Subject) || slices.Contains(mayStop, f.Facts.Subject)
		endsGoOn := !slices.Contains(stops, f.From) && !slices.Contains(stops, f.To)
		if f.Code == findings.PathDetour.Code && losesThird && endsGoOn {
			return f, true
		}
	}
	return protocol.Finding{}, false
}
