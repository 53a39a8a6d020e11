package cmdline

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/urfave/cli/v2"
)

// This file writes the help of a command: its usage line, examples, lists of its subcommands and
// flags, and a footer that says where to find more. The lists are divided into titled groups
// (layout.go). To stay short, --help shows only the names for some groups, and leaves others out.
// --help-all describes them all.

const (
	// helpAllFlag is the flag that asks for the full help.
	helpAllFlag = "--help-all"
	// helpWidth is the width of a common terminal.
	helpWidth = 80
	// maxTermWidth limits the left column of a list, which has the commands or flags
	// (helpRow.term). A longer entry gets a line of its own.
	maxTermWidth = 24
)

// SetExamples sets the example lines that each command's help and the manual page show. The key of
// the map is a command's path, like "kv put". The lines are stored in the command's Description.
func SetExamples(app *cli.App, examples map[string][]string) {
	EachCommand(app.Commands, func(path string, c *cli.Command) {
		c.Description = strings.Join(examples[path], "\n")
	})
}

// helpPage builds the text of --help.
type helpPage struct {
	strings.Builder
	// all is set for --help-all. abridged is set once the page has left out something that
	// --help-all shows.
	all, abridged bool
}

// helpText returns the help of the command c at path, or that of the program if c is nil. all
// selects the full help of --help-all.
func helpText(app *cli.App, path string, c *cli.Command, all bool) string {
	p, commandLine := helpPage{all: all}, strings.TrimSpace("flotilla "+path)
	if c == nil {
		c = &cli.Command{Subcommands: app.Commands}
		p.wrap("", "", app.Usage)
	} else {
		p.wrap("", "  ", commandLine+" - "+c.Usage)
	}
	if c.Action == nil {
		p.wrap("\nUsage: ", "  ", commandLine+" COMMAND [arguments] [flags]")
	} else {
		p.wrap("\nUsage: ", "  ", commandLine+" "+c.ArgsUsage+" [flags]")
	}

	p.writeExamples(c.Description)
	writeGroups(&p, commandGroups(app, path, c.Subcommands), func(sub *cli.Command) helpRow {
		return helpRow{name: sub.Name, term: sub.Name, text: summary(sub)}
	})
	writeGroups(&p, flagGroups(app, path, c), p.flagRow)
	p.writeFooter(commandLine, c)
	return p.String()
}

// helpRow is a command or a flag in a list. name is its bare name. term is the left column, which
// for a flag includes the placeholder of its value, and text is the description on the right. Only
// the first row of a group has a heading.
type helpRow struct{ heading, name, term, text string }

// flagRow returns the row of a flag. The full help also names the flag's environment variable.
func (p *helpPage) flagRow(f cli.Flag) helpRow {
	t := describeFlag(f)
	row := helpRow{name: "--" + f.Names()[0], term: t.syntax, text: t.withDefault()}
	if p.all && t.hasVariable {
		row.text += " [$" + EnvName(f.Names()[0]) + "]"
	}
	return row
}

// writeGroups writes lists of commands or flags. Each group's Detail says how much --help shows of
// it: a row for each item (Described), only the names (Named), or nothing. --help-all describes all
// groups. The groups that show only names come last, in one block.
func writeGroups[T any](p *helpPage, groups []filledGroup[T], rowOf func(T) helpRow) {
	var described, named []helpRow
	for _, group := range groups {
		var rows []helpRow
		var names []string
		for _, item := range group.items {
			row := rowOf(item)
			rows, names = append(rows, row), append(names, row.name)
		}
		if p.all || group.Detail == Described {
			rows[0].heading = group.Title
			described = append(described, rows...)
		} else {
			p.abridged = true
			if group.Detail == Named {
				named = append(named, helpRow{term: group.Title + ":", text: strings.Join(names, ", ")})
			}
		}
	}
	p.writeRows("  ", described)
	p.writeRows("", named)
}

// writeRows writes two columns. A blank line precedes the first row and each heading.
func (p *helpPage) writeRows(indent string, rows []helpRow) {
	width := 0
	for _, row := range rows {
		width = max(width, min(len(row.term), maxTermWidth))
	}

	// margin is the indentation of the right column, which begins two spaces after the left one.
	margin := indent + strings.Repeat(" ", width+2)
	for i, row := range rows {
		if row.heading != "" {
			p.WriteString("\n" + row.heading + ":\n")
		} else if i == 0 {
			p.WriteString("\n")
		}
		term := indent + row.term
		if len(row.term) > width {
			p.wrap(term+"\n"+margin, margin, row.text)
		} else {
			// Pad the term up to the right column.
			p.wrap(term+margin[len(term):], margin, row.text)
		}
	}
}

// writeExamples writes the examples, one to a line. It breaks a long example before a flag, with a
// backslash, so that it can still be pasted into a shell.
func (p *helpPage) writeExamples(examples string) {
	if examples == "" {
		return
	}
	p.WriteString("\nExamples:\n")
	for example := range strings.SplitSeq(examples, "\n") {
		// Split before each flag, so that a flag and its value stay on one line.
		parts := strings.Split(strings.ReplaceAll(example, " --", "\n--"), "\n")
		const continuation = ` \`
		lines := breakLines(parts, helpWidth-len("  "+continuation), helpWidth-len("    "+continuation))
		p.WriteString("  " + strings.Join(lines, continuation+"\n    ") + "\n")
	}
}

// writeFooter writes the last lines, which say where to find more. commandLine is the words that
// run c.
func (p *helpPage) writeFooter(commandLine string, c *cli.Command) {
	var rows []helpRow
	if len(c.Subcommands) > 0 {
		rows = append(rows, helpRow{term: "Flags and examples:", text: commandLine + " COMMAND --help"})
	}

	// Use the first flag that has an environment variable as the example for all.
	i := slices.IndexFunc(c.VisibleFlags(), func(f cli.Flag) bool {
		return describeFlag(f).hasVariable
	})
	if i >= 0 && !p.all {
		name := c.VisibleFlags()[i].Names()[0]
		rows = append(rows, helpRow{
			term: "In the environment:",
			text: "--" + name + " is " + EnvName(name) + ", and likewise most others",
		})
	}
	if p.abridged {
		rows = append(rows, helpRow{term: "The full list:", text: commandLine + " " + helpAllFlag})
	}
	p.writeRows("", rows)
}

// wrap writes prefix and then text, in lines of helpWidth. Further lines begin with indent.
func (p *helpPage) wrap(prefix, indent, text string) {
	// prefix may have several lines. Only its last line takes space from the text.
	used := len(prefix[strings.LastIndex(prefix, "\n")+1:])
	lines := breakLines(strings.Fields(text), helpWidth-used, helpWidth-len(indent))
	p.WriteString(prefix + strings.Join(lines, "\n"+indent) + "\n")
}

// breakLines joins words into lines. The first line has at most firstWidth characters and the
// others width, unless one word is longer.
func breakLines(words []string, firstWidth, width int) (lines []string) {
	limit := firstWidth
	for _, word := range words {
		switch last := len(lines) - 1; {
		case last < 0:
			lines = []string{word}
		case utf8.RuneCountInString(lines[last]+" "+word) <= limit:
			lines[last] += " " + word
		default:
			lines, limit = append(lines, word), width
		}
	}
	return lines
}
