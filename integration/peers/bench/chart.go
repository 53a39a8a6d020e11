package bench

import (
	"fmt"
	"html"
	"slices"
)

// The layout of the chart, in pixels.
const (
	panelWidth = 440
	labelWidth = 110
	barWidth   = 200
	lineHeight = 18
	margin     = 12
)

// chart returns an SVG image with a panel of bars for each load, two panels a row. Each panel has its own scale, from zero.
// If there are several systems, loads that only one has run are left out.
func (r *report) chart() []byte {
	systems := len(distinct(r.Rows, func(r *row) string { return r.System }))
	body := appendText(nil, margin, lineHeight, "normal", "Operations a second (median latency). Three nodes on one machine, syncs on; "+r.Machine)
	panels, panelHeight := 0, (systems+2)*lineHeight
	for _, s := range distinct(r.loads(), func(r *row) shape { return r.Shape }) {
		rows := slices.DeleteFunc(r.loads(), func(r *row) bool { return r.Shape != s })
		if len(rows) > 1 || systems == 1 {
			body = r.appendPanel(body, margin+panels%2*panelWidth, 3*lineHeight+panels/2*panelHeight, rows)
			panels++
		}
	}
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">
<rect width="100%%" height="100%%" fill="white"/>
%s</svg>
`, 2*panelWidth+margin, 2*lineHeight+(panels+1)/2*panelHeight, body)
}

func (r *report) appendPanel(dst []byte, x, y int, rows []*row) []byte {
	dst = appendText(dst, x, y, "bold", rows[0].Shape.title())
	best := 0.0
	for _, row := range rows {
		best = max(best, row.Median[rate])
	}
	for _, row := range rows {
		y += lineHeight
		width, colour := int(barWidth*row.Median[rate]/best), "#a8b0b8"
		if row.System == r.Rows[0].System {
			colour = "#1668b8"
		}
		dst = appendText(dst, x, y, "normal", row.System)
		dst = fmt.Appendf(dst, `<rect x="%d" y="%d" width="%d" height="13" fill="%s"/>`+"\n", x+labelWidth, y-11, width, colour)
		dst = appendText(dst, x+labelWidth+width+5, y, "normal", number(row.Median[rate])+" ("+number(row.Median[median])+" ms)")
	}
	return dst
}

func appendText(dst []byte, x, y int, weight, text string) []byte {
	return fmt.Appendf(dst, `<text x="%d" y="%d" font-weight="%s">%s</text>`+"\n", x, y, weight, html.EscapeString(text))
}

func (s shape) title() string {
	what := map[string]string{kindWrite: "Writes", kindFollower: "Writes at a follower", kindRead: "Linearizable reads"}[s.Kind]
	if s.Groups > 1 {
		what += fmt.Sprintf(", %d of %d groups", s.Busy, s.Groups)
	}
	if s.Clients == 1 {
		return what + ", 1 client"
	}
	return fmt.Sprintf("%s, %d clients", what, s.Clients)
}
