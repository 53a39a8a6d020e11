package shell

import (
	"fmt"
	"slices"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/width"

	"flotilla/internal/util/phrase"
)

// FitTable returns the lines of t for a terminal. It leaves out minor columns, in their order,
// until the lines fit. It never cuts a cell, so they may still be too wide in the end. note tells
// the user how to see the columns that were left out, and is empty if there are none.
func (sh *Shell) FitTable(t *Table) (lines []string, note string) {
	limit := 0
	if sh.Width != nil {
		limit = sh.Width()
	}
	lines = t.linesWithout(nil)
	needed := widest(lines)
	if limit <= 0 || needed <= limit {
		return lines, ""
	}

	minor := t.minorColumns(limit)
	if len(minor) == 0 {
		return lines, ""
	}
	hidden := 0
	for hidden < len(minor) && widest(lines) > limit {
		hidden++
		lines = t.linesWithout(minor[:hidden])
	}
	return lines, fmt.Sprintf("(%s hidden: widen the terminal to %d, or use -o json)",
		phrase.Count(hidden, "column"), needed)
}

// minorColumns returns the indexes of the minor columns, in the order in which a terminal of the
// width limit leaves them out.
func (t *Table) minorColumns(limit int) []int {
	var minor []int
	for _, head := range t.minorIfBlank {
		if i := t.column(head); i >= 0 && t.isBlank(i) {
			minor = append(minor, i)
		}
	}
	for _, head := range t.minor {
		if i := t.column(head); i >= 0 && !slices.Contains(minor, i) {
			minor = append(minor, i)
		}
	}

	// A column that does not fit even as the only minor one goes first. Otherwise the columns
	// before it would be left out for nothing.
	var tooWide, others []int
	for n, i := range minor {
		if widest(t.linesWithout(slices.Concat(minor[:n], minor[n+1:]))) > limit {
			tooWide = append(tooWide, i)
		} else {
			others = append(others, i)
		}
	}
	return append(tooWide, others...)
}

// isBlank reports whether no row shows more than a dash in the column.
func (t *Table) isBlank(column int) bool {
	return !slices.ContainsFunc(t.rows[1:], func(cells []string) bool {
		return column < len(cells) && OrDash(cells[column]) != "-"
	})
}

// linesWithout lays t out for a terminal, without the columns of these indexes.
func (t *Table) linesWithout(hidden []int) []string {
	rows := make([][]string, len(t.rows))
	for r, cells := range t.rows {
		rows[r] = make([]string, 0, len(cells))
		for i, cell := range cells {
			if !slices.Contains(hidden, i) {
				rows[r] = append(rows[r], cell)
			}
		}
	}
	return align(rows, displayWidth)
}

// widest returns the display width of the widest line.
func widest(lines []string) (n int) {
	for _, line := range lines {
		n = max(n, displayWidth(line))
	}
	return n
}

// displayWidth returns how many of a terminal's columns s takes. s has no control sequences, such
// as colours, because Row escapes them.
func displayWidth(s string) (n int) {
	for _, r := range s {
		switch {
		case r < utf8.RuneSelf:
			n++
		case unicode.In(r, unicode.Mn, unicode.Me, unicode.Cf):
			// Accents and joiners combine with the character before them.
		case isWide(r):
			n += 2
		default:
			n++
		}
	}
	return n
}

func isWide(r rune) bool {
	kind := width.LookupRune(r).Kind()
	return kind == width.EastAsianWide || kind == width.EastAsianFullwidth
}
