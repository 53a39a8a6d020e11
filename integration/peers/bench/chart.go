package bench

import (
	"fmt"
	"slices"

	"flotilla/integration/etcd/bench/bars"
)

// chart returns an SVG image with a panel of bars for each load. If there are several systems,
// loads that only one has run are left out.
func (r *report) chart() []byte {
	systems := len(distinct(r.Rows, func(r *row) string { return r.System }))
	var panels []bars.Panel
	for _, s := range distinct(r.loads(), func(r *row) shape { return r.Shape }) {
		panel := bars.Panel{Title: s.title()}
		for _, row := range slices.DeleteFunc(r.loads(), func(r *row) bool { return r.Shape != s }) {
			panel.Bars = append(panel.Bars, bars.Bar{
				Label: row.System,
				Ours:  row.System == r.Rows[0].System,
				Value: row.Median[rateName],
				Text:  number(row.Median[rateName]) + " (" + number(row.Median[p50Name]) + " ms)",
			})
		}
		if len(panel.Bars) > 1 || systems == 1 {
			panels = append(panels, panel)
		}
	}
	return bars.SVG("Operations a second (median latency). Three nodes on one machine, syncs on; "+r.Machine, panels)
}

func (s shape) title() string {
	what := map[string]string{
		kindWrite:    "Writes",
		kindFollower: "Writes at a follower",
		kindRead:     "Linearizable reads",
	}[s.Kind]
	if s.Groups > 1 {
		what += fmt.Sprintf(", %d of %d groups", s.Busy, s.Groups)
	}
	if s.Disk > 0 {
		what += fmt.Sprintf(", ext4 on devices of %d ms", s.Disk)
	}
	if s.Clients == 1 {
		return what + ", 1 client"
	}
	return fmt.Sprintf("%s, %d clients", what, s.Clients)
}
