package cluster

import (
	"cmp"
	"fmt"
	"slices"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
)

// pathParts returns a title and a table of the paths between nodes, or nil if there are none.
func pathParts(paths []protocol.Path) []string {
	if len(paths) == 0 {
		return nil
	}
	t := shell.NewTable("from", "to", "round trip", "loss")
	for _, p := range paths {
		t.Row(p.From, p.To, roundTripText(p), lossText(p))
	}
	return []string{"network between nodes", t.String()}
}

// networkLine sums up the worst of the paths for the short status. There must be at least one.
func networkLine(paths []protocol.Path) string {
	longest := slices.MaxFunc(paths, func(a, b protocol.Path) int {
		return cmp.Compare(a.RoundTripUS, b.RoundTripUS)
	})
	lossiest := slices.MaxFunc(paths, func(a, b protocol.Path) int {
		return cmp.Compare(a.LossPPM, b.LossPPM)
	})
	loss := "no loss"
	if lossiest.LossPPM > 0 {
		loss = fmt.Sprintf("loss up to %s (%d to %d)", lossText(lossiest), lossiest.From, lossiest.To)
	}
	return fmt.Sprintf("network: round trips up to %s (node %d to %d), %s",
		roundTripText(longest), longest.From, longest.To, loss)
}

func roundTripText(p protocol.Path) string {
	return fmt.Sprintf("%.1f ms", float64(p.RoundTripUS)/1e3)
}

func lossText(p protocol.Path) string {
	return fmt.Sprintf("%.2f%%", float64(p.LossPPM)/1e4)
}
