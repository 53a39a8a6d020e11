package cmdline

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

const markdownTableHead = "\n| flag | default | meaning |\n|---|---|---|\n"

var markdownEscaper = strings.NewReplacer("|", `\|`, "*", `\*`, "<", `\<`)

// flagRow is a flag's name and its row in a Markdown table.
type flagRow struct{ name, text string }

func flagRows(flags []cli.Flag) (rows []flagRow) {
	for _, f := range flags {
		t := describeFlag(f)
		syntax := strings.ReplaceAll(strings.TrimSpace("--"+strings.Join(f.Names(), ", -")+" "+t.placeholder), "|", `\|`)
		text := fmt.Sprintf("| `%s` | %s | %s |\n", syntax, t.defaultValue, markdownEscaper.Replace(t.usage))
		rows = append(rows, flagRow{"`--" + f.Names()[0] + "`", text})
	}
	return rows
}

// commandsPage writes the reference of commands. It describes a flag once, and later sections link to that description.
type commandsPage struct {
	strings.Builder
	describedAt map[flagRow]string // a link to the section that has the row
}

// MarkdownCommands returns an index of all commands, a section for each, and a last section with the flags common.
// For the commands in flagNotes, by path, that text stands in place of their flags.
func MarkdownCommands(app *cli.App, common []cli.Flag, flagNotes map[string]string) string {
	p := commandsPage{describedAt: map[flagRow]string{}}
	for _, row := range flagRows(common) {
		p.describedAt[row] = "[common flags](#common-flags)"
	}
	p.WriteString("| command | purpose |\n|---|---|\n")
	for _, top := range visible(app.Commands) {
		fmt.Fprintf(&p, "| [%s](#flotilla-%[1]s) | %s |\n", top.Name, markdownEscaper.Replace(top.Usage))
	}
	for _, top := range visible(app.Commands) {
		fmt.Fprintf(&p, "\n## flotilla %s\n", top.Name)
		shared := sharedRows(top)
		p.writeFlags(top.Name, "Each of these commands takes", shared)
		EachCommand([]*cli.Command{top}, func(path string, c *cli.Command) {
			if c != top {
				fmt.Fprintf(&p, "\n### flotilla %s\n", path)
			}
			fmt.Fprintf(&p, "\n`flotilla %s`: %s.\n", strings.TrimSpace(path+" "+c.ArgsUsage), markdownEscaper.Replace(c.Usage))
			fmt.Fprintf(&p, "\n```\n%s\n```\n", c.Description)
			if note, found := flagNotes[path]; found {
				p.WriteString(note)
				return
			}
			own := slices.DeleteFunc(flagRows(c.VisibleFlags()), func(row flagRow) bool { return slices.Contains(shared, row) })
			p.writeFlags(path, "It takes", own)
		})
	}
	return p.String() + "\n## Common flags\n" + MarkdownFlags(&cli.Command{Flags: common})
}

// sharedRows returns the flags that all subcommands of top have, and that most of them describe alike.
func sharedRows(top *cli.Command) (shared []flagRow) {
	var all []flagRow
	commands, byName, byRow := 0, map[string]int{}, map[flagRow]int{}
	EachCommand([]*cli.Command{top}, func(_ string, c *cli.Command) {
		commands++
		for _, row := range flagRows(c.VisibleFlags()) {
			byName[row.name]++
			byRow[row]++
			all = append(all, row)
		}
	})
	for _, row := range all {
		if top.Action == nil && commands > 1 && byName[row.name] == commands && 2*byRow[row] > commands && !slices.Contains(shared, row) {
			shared = append(shared, row)
		}
	}
	return shared
}

// writeFlags writes a table of the rows that are new, and a sentence that links to the others.
func (p *commandsPage) writeFlags(path, subject string, rows []flagRow) {
	var links, clauses []string
	head, names := markdownTableHead, map[string][]string{}
	for _, row := range rows {
		link, found := p.describedAt[row]
		if !found {
			p.describedAt[row] = fmt.Sprintf("[%s](#flotilla-%s)", path, strings.ReplaceAll(path, " ", "-"))
			p.WriteString(head + row.text)
			head = ""
			continue
		}
		if names[link] = append(names[link], row.name); len(names[link]) == 1 {
			links = append(links, link)
		}
	}
	for _, link := range links {
		clauses = append(clauses, strings.Join(names[link], ", ")+" as in "+link)
	}
	if len(clauses) > 0 {
		fmt.Fprintf(p, "\n%s %s.\n", subject, strings.Join(clauses, "; "))
	}
}

// MarkdownFlags returns a table of the flags of c, or one for each subject.
func MarkdownFlags(c *cli.Command) string {
	var b strings.Builder
	for _, group := range groupsOf(c) {
		head := markdownTableHead
		if group.subject != "" {
			head = "\n## " + strings.ToUpper(group.subject[:1]) + group.subject[1:] + "\n" + head
		}
		for _, row := range flagRows(group.flags) {
			b.WriteString(head + row.text)
			head = ""
		}
	}
	return b.String()
}
