package shell

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"flotilla/cmd/flotilla/internal/escape"
)

// Table collects rows of text, and prints them in aligned columns. The first line has the headings.
// The last column is not padded, so a value that a user has stored belongs there.
//
// A table with minor columns, or with text that need not be ASCII, is printed through
// Shell.PrintTable or Shell.FormatTable, which fit it to the terminal.
type Table struct {
	// rows begins with the headings. A row may have fewer cells than there are headings.
	rows [][]string
	// minor and minorIfBlank hold the headings that were given to the methods of those names.
	minor, minorIfBlank []string
}

// NewTable returns a table with these headings.
func NewTable(heads ...string) *Table {
	row := make([]string, len(heads))
	for i, head := range heads {
		row[i] = strings.ToUpper(head)
	}
	return &Table{rows: [][]string{row}}
}

// Minor names the columns that a narrow terminal may leave out, the least important first, and
// returns t. It may name columns that t has only sometimes, or that are appended later. The column
// that identifies a row is never minor.
func (t *Table) Minor(heads ...string) *Table {
	t.minor = append(t.minor, heads...)
	return t
}

// MinorIfBlank names columns that matter only if some row shows more than a dash, such as an alarm,
// and returns t. While they are blank, they are left out before those of Minor.
func (t *Table) MinorIfBlank(heads ...string) *Table {
	t.minorIfBlank = append(t.minorIfBlank, heads...)
	return t
}

// Row adds a row.
func (t *Table) Row(cells ...any) {
	texts := make([]string, len(cells))
	for i, c := range cells {
		texts[i] = escape.Line(fmt.Sprint(c))
	}
	t.rows = append(t.rows, texts)
}

// AppendColumns adds the columns of more to the right of t, and returns t. Both must have the same
// number of rows. Only t says which columns are minor.
func (t *Table) AppendColumns(more *Table) *Table {
	for i := range t.rows {
		t.rows[i] = append(t.rows[i], more.rows[i]...)
	}
	return t
}

// HasRows reports whether t has more than its headings.
func (t *Table) HasRows() bool { return len(t.rows) > 1 }

// String returns the table as a pipe gets it, without its last line feed. It has all columns, and
// pads them by their number of characters, because scripts may cut a line at a position.
func (t *Table) String() string {
	return strings.Join(align(t.rows, utf8.RuneCountInString), "\n")
}

// FormatTable returns t for sh.Out, without its last line feed. On a terminal it leaves out minor
// columns until the rest fits, and then ends with a line that says so.
func (sh *Shell) FormatTable(t *Table) string {
	if !sh.Terminal {
		return t.String()
	}
	lines, note := sh.FitTable(t)
	if note != "" {
		lines = append(lines, note)
	}
	return strings.Join(lines, "\n")
}

// PrintTable prints what FormatTable returns, and a line feed.
func (sh *Shell) PrintTable(t *Table) error {
	_, err := fmt.Fprintln(sh.Out, sh.FormatTable(t))
	return err
}

// maxAlignedCell is the width of the widest cell that widens its column. A wider one, such as a
// long key, shifts only its own row. Otherwise every row would be padded to it.
const maxAlignedCell = 120

// align returns a line for each row, with the cells padded to the widths of their columns.
func align(rows [][]string, widthOf func(string) int) []string {
	var widths []int
	for _, cells := range rows {
		for i, cell := range cells[:max(len(cells)-1, 0)] {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			if width := widthOf(cell); width <= maxAlignedCell {
				widths[i] = max(widths[i], width)
			}
		}
	}

	const gap = 2
	lines := make([]string, len(rows))
	for r, cells := range rows {
		var line strings.Builder
		for i, cell := range cells {
			line.WriteString(cell)
			if i < len(cells)-1 {
				line.WriteString(strings.Repeat(" ", max(widths[i]-widthOf(cell), 0)+gap))
			}
		}
		lines[r] = line.String()
	}
	return lines
}

// column returns the index of the column with this heading, or -1 if there is none.
func (t *Table) column(head string) int { return slices.Index(t.rows[0], strings.ToUpper(head)) }
