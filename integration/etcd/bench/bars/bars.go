// Package bars draws the charts of the docs, so that those of the library and of keyspaces
// look alike.
package bars

import (
	"fmt"
	"html"
	"slices"
)

// The layout of a chart, in pixels.
const (
	panelWidth = 440
	labelWidth = 110
	barWidth   = 200
	lineHeight = 18
	margin     = 12
)

// Panel is the bars of one load.
type Panel struct {
	Title string
	Note  string // a line below the title, if it is not empty
	Bars  []Bar
}

// Bar is one system's figure. Text stands at its end.
type Bar struct {
	Label string
	Value float64
	Text  string
	Ours  bool
}

// SVG returns an image with two panels a row. Each panel has its own scale, from zero.
func SVG(caption string, panels []Panel) []byte {
	body := appendText(nil, margin, lineHeight, "normal", caption)
	top := 2 * lineHeight
	for row := range slices.Chunk(panels, 2) {
		lines := 0
		for i, p := range row {
			body = p.append(body, margin+i*panelWidth, top+lineHeight)
			lines = max(lines, p.lines())
		}
		top += (lines + 1) * lineHeight
	}

	return fmt.Appendf(
		nil,
		`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">
<rect width="100%%" height="100%%" fill="white"/>
%s</svg>
`,
		2*panelWidth+margin,
		top,
		body,
	)
}

func (p Panel) lines() int {
	if p.Note == "" {
		return 1 + len(p.Bars)
	}
	return 2 + len(p.Bars)
}

func (p Panel) append(dst []byte, x, y int) []byte {
	dst = appendText(dst, x, y, "bold", p.Title)
	if p.Note != "" {
		y += lineHeight
		dst = appendText(dst, x, y, "normal", p.Note)
	}

	best := 0.0
	for _, bar := range p.Bars {
		best = max(best, bar.Value)
	}

	for _, bar := range p.Bars {
		y += lineHeight
		width, colour := int(barWidth*bar.Value/best), "#a8b0b8"
		if bar.Ours {
			colour = "#1668b8"
		}
		dst = appendText(dst, x, y, "normal", bar.Label)
		dst = fmt.Appendf(
			dst,
			`<rect x="%d" y="%d" width="%d" height="13" fill="%s"/>`+"\n",
			x+labelWidth,
			y-11,
			width,
			colour,
		)
		dst = appendText(dst, x+labelWidth+width+5, y, "normal", bar.Text)
	}
	return dst
}

func appendText(dst []byte, x, y int, weight, text string) []byte {
	return fmt.Appendf(
		dst,
		`<text x="%d" y="%d" font-weight="%s">%s</text>`+"\n",
		x,
		y,
		weight,
		html.EscapeString(text),
	)
}

// Number returns n with three significant digits, or as a whole number if that is longer.
func Number(n float64) string {
	if n >= 100 {
		return fmt.Sprintf("%.0f", n)
	}
	return fmt.Sprintf("%.3g", n)
}
