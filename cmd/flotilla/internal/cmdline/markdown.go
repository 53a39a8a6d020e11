package cmdline

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

var markdownEscaper = strings.NewReplacer("*", `\*`, "<", `\<`)

// flagItem describes one flag in Markdown. name is the flag's name as code, and text is its whole
// line in a list of flags.
type flagItem struct{ name, text string }

func flagItems(flags []cli.Flag) (items []flagItem) {
	for _, f := range flags {
		t := describeFlag(f)
		items = append(items, flagItem{
			"`--" + f.Names()[0] + "`",
			"- `" + t.syntax + "`: " + markdownEscaper.Replace(t.withDefault()) + "\n",
		})
	}
	return items
}

// commandsPage builds the Markdown page that documents all commands.
//
// The page follows the layout of the help, which sorts commands into titled groups. A command's
// path is its name with those of its parents, such as "keyspace create". eachInLayout visits a
// command and all below it that can be run, in the help's order.
//
// The page is kept short by describing each flag only once:
//   - Common flags, which most commands take, have a section of their own.
//   - Shared flags, which all subcommands of one top-level command take, are listed with that
//     command.
//   - A command's own flags are the rest. They are described in the first section that has them,
//     and later sections link to that one.
//
// A rare command is one that the help shows only on request (OnRequest). It gets no section, but
// one line in a list at the end.
type commandsPage struct {
	strings.Builder
	app *cli.App
	// common are the flags that most commands take. They have a section of their own.
	common []flagItem
	// flagNotes maps the path of a command to a text that replaces its list of flags.
	flagNotes   map[string]string
	describedAt map[flagItem]string // a link to the section that describes each item
	// rareList has a line for each command that the help shows only on request.
	rareList strings.Builder
}

// MarkdownCommands returns the reference page of the commands. It has an index, the flags in
// common, a section for each command, and a list of the rare commands. flagNotes maps the path of a
// command to a text that replaces its list of flags.
func MarkdownCommands(app *cli.App, common []cli.Flag, flagNotes map[string]string) string {
	p := commandsPage{
		app:         app,
		common:      flagItems(common),
		flagNotes:   flagNotes,
		describedAt: map[flagItem]string{},
	}
	groups := commandGroups(app, "", app.Commands)
	p.writeIndex("", groups)
	p.WriteString("\n## Common flags\n\nMost commands take these. The default of `--timeout` depends on the command.\n\n")
	for _, item := range p.common {
		p.WriteString(item.text)
	}

	for _, group := range groups {
		for _, top := range group.items {
			if group.Detail == OnRequest {
				p.noteRareWithSubcommands(top)
			} else {
				p.writeTopLevelCommand(top)
			}
		}
	}
	return p.String() + "\n## Rare and older commands\n\nThe `--help` of each describes its flags.\n\n" +
		p.rareList.String()
}

// writeIndex writes one line for each group, with links to its commands. path is the path of their
// parent, or "" for top-level commands.
func (p *commandsPage) writeIndex(path string, groups []filledGroup[*cli.Command]) {
	p.WriteString("\n")
	for _, group := range groups {
		var links []string
		for _, c := range group.items {
			target := markdownAnchor(strings.TrimSpace(path + " " + c.Name))
			if group.Detail == OnRequest {
				target = "#rare-and-older-commands"
			}
			links = append(links, "["+c.Name+"]("+target+")")
		}
		fmt.Fprintf(p, "- %s: %s\n", group.Title, strings.Join(links, ", "))
	}
}

func markdownAnchor(path string) string { return "#flotilla-" + strings.ReplaceAll(path, " ", "-") }

// writeTopLevelCommand writes the sections of a top-level command and its subcommands.
func (p *commandsPage) writeTopLevelCommand(top *cli.Command) {
	fmt.Fprintf(p, "\n## flotilla %s\n", top.Name)
	if groups := commandGroups(p.app, top.Name, top.Subcommands); len(groups) > 2 {
		p.writeIndex(top.Name, groups)
	}

	shared := p.sharedItems(top)
	if len(shared) > 0 {
		p.WriteString("\nEach of these commands takes:\n")
		p.writeFlags(top.Name, shared)
	}

	eachInLayout(p.app, top.Name, top, func(path string, c *cli.Command, rare bool) {
		if rare {
			p.noteRare(path, c, shared)
			return
		}
		if c != top {
			fmt.Fprintf(p, "\n### flotilla %s\n", path)
		}
		p.writeCommand(path, c, shared)
	})
}

// writeCommand writes the body of a command's section: what the command does, and its own flags.
func (p *commandsPage) writeCommand(path string, c *cli.Command, shared []flagItem) {
	usage := markdownEscaper.Replace(c.Usage)
	if c.ArgsUsage == "" {
		fmt.Fprintf(p, "\n%s%s.\n", strings.ToUpper(usage[:1]), usage[1:])
	} else {
		fmt.Fprintf(p, "\n`%s %s`: %s.\n", c.Name, c.ArgsUsage, usage)
	}
	if note, found := p.flagNotes[path]; found {
		p.WriteString(note)
		return
	}
	p.writeFlags(path, p.ownItems(c, shared))
}

// noteRareWithSubcommands adds a top-level command and its subcommands to the list of rare
// commands.
func (p *commandsPage) noteRareWithSubcommands(top *cli.Command) {
	shared := p.sharedItems(top)
	eachInLayout(p.app, top.Name, top, func(path string, c *cli.Command, _ bool) {
		p.noteRare(path, c, shared)
	})
	if len(shared) > 0 {
		fmt.Fprintf(&p.rareList, "- each command of `%s` also takes %s\n", top.Name, flagList(shared))
	}
}

// ownItems returns the flags of c without the common and the shared ones. It also omits --timeout
// and --yes, which many commands word differently but which mean the same everywhere.
func (p *commandsPage) ownItems(c *cli.Command, shared []flagItem) []flagItem {
	return slices.DeleteFunc(flagItems(c.VisibleFlags()), func(item flagItem) bool {
		return slices.Contains(p.common, item) ||
			slices.Contains(shared, item) ||
			item.name == "`--timeout`" ||
			item.name == "`--yes`"
	})
}

// sharedItems returns the flags that all subcommands of top have. It returns nil if top has an
// action of its own, or fewer than two subcommands.
func (p *commandsPage) sharedItems(top *cli.Command) (shared []flagItem) {
	var lists [][]flagItem
	eachInLayout(p.app, top.Name, top, func(_ string, c *cli.Command, _ bool) {
		lists = append(lists, p.ownItems(c, nil))
	})
	if top.Action != nil || len(lists) < 2 {
		return nil
	}
	// Keep the items that are in every list.
	return slices.DeleteFunc(slices.Clone(lists[0]), func(item flagItem) bool {
		return slices.ContainsFunc(lists, func(list []flagItem) bool {
			return !slices.Contains(list, item)
		})
	})
}

// writeFlags lists items in the section of the command at path. An item that an earlier section has
// described gets only a link to that section.
func (p *commandsPage) writeFlags(path string, items []flagItem) {
	if len(items) > 0 {
		p.WriteString("\n")
	}
	// Flags that were described in the same section share one line. names maps the link to such a
	// section to those flags, and links keeps the links in order.
	var links []string
	names := map[string][]string{}
	for _, item := range items {
		link, found := p.describedAt[item]
		if !found {
			p.describedAt[item] = "[" + path + "](" + markdownAnchor(path) + ")"
			p.WriteString(item.text)
		} else {
			names[link] = append(names[link], item.name)
			if len(names[link]) == 1 {
				links = append(links, link)
			}
		}
	}
	for _, link := range links {
		fmt.Fprintf(p, "- %s: see %s\n", strings.Join(names[link], ", "), link)
	}
}

// noteRare adds the command to the list of rare commands.
func (p *commandsPage) noteRare(path string, c *cli.Command, shared []flagItem) {
	fmt.Fprintf(&p.rareList, "- `%s`: %s",
		strings.TrimSpace(path+" "+c.ArgsUsage), markdownEscaper.Replace(summary(c)))
	if own := p.ownItems(c, shared); len(own) > 0 {
		p.rareList.WriteString(" (" + flagList(own) + ")")
	}
	p.rareList.WriteString("\n")
}

func flagList(items []flagItem) string {
	var names []string
	for _, item := range items {
		names = append(names, item.name)
	}
	return strings.Join(names, ", ")
}

// MarkdownFlags returns the flags of the top-level command name in Markdown, with a section for
// each group of flags.
func MarkdownFlags(app *cli.App, name string) string {
	var b strings.Builder
	for _, group := range flagGroups(app, name, app.Command(name)) {
		b.WriteString("\n## " + group.Title + "\n\n")
		for _, item := range flagItems(group.items) {
			b.WriteString(item.text)
		}
	}
	return b.String()
}
