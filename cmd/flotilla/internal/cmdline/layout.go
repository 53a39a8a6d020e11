package cmdline

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// Detail says how much of a group --help shows. --help-all describes every group. Detail affects
// only the help: all commands and flags work, are completed and are suggested.
type Detail int

const (
	// Described is for everyday commands and flags, which get a line each.
	Described Detail = iota
	// Named is for the commands and flags of an occasional task. The help lists only their names.
	Named
	// OnRequest is for superseded and rare ones. Only --help-all shows them.
	OnRequest
)

// Group is the commands or the flags that serve one task.
type Group struct {
	Title  string
	Detail Detail
	// Names are separated by spaces, and stand in the order of the help.
	Names string
}

// Layout groups the subcommands and the flags of commands. A key is a command's path, like
// "keyspace", or "" for the program. Commands and flags that no group lists appear in an extra
// group at the end.
type Layout struct{ Commands, Flags map[string][]Group }

const layoutKey = "layout"

// SetLayout sets the groups for the help, the manual page and the reference pages.
func SetLayout(app *cli.App, layout Layout) { app.Metadata = map[string]any{layoutKey: layout} }

func layoutOf(app *cli.App) Layout {
	layout, _ := app.Metadata[layoutKey].(Layout)
	return layout
}

// filledGroup is a Group with the commands or flags that it names.
type filledGroup[T any] struct {
	Group
	items []T
}

// commandGroups returns the visible subcommands of the command at path, by group.
func commandGroups(app *cli.App, path string, commands []*cli.Command) []filledGroup[*cli.Command] {
	return fill(layoutOf(app).Commands[path], "Commands", visible(commands), func(c *cli.Command) string {
		return c.Name
	})
}

// flagGroups returns the visible flags of c, by group.
func flagGroups(app *cli.App, path string, c *cli.Command) []filledGroup[cli.Flag] {
	return fill(layoutOf(app).Flags[path], "Flags", c.VisibleFlags(), func(f cli.Flag) string {
		return f.Names()[0]
	})
}

// fill distributes items over groups, and leaves out empty groups. kind is the title of the items
// that no group lists.
func fill[T any](groups []Group, kind string, items []T, nameOf func(T) string) (filled []filledGroup[T]) {
	// rest has the items that no group has taken yet.
	rest := filledGroup[T]{Group: Group{Title: kind}, items: slices.Clone(items)}
	for _, group := range groups {
		g := filledGroup[T]{Group: group}
		for name := range strings.FieldsSeq(group.Names) {
			if i := slices.IndexFunc(rest.items, func(item T) bool { return nameOf(item) == name }); i >= 0 {
				g.items = append(g.items, rest.items[i])
				rest.items = slices.Delete(rest.items, i, i+1)
			}
		}
		filled = append(filled, g)
		// Once there is a group, the remaining items are "Other commands" or "Other flags".
		rest.Title = "Other " + strings.ToLower(kind)
	}
	return slices.DeleteFunc(append(filled, rest), func(g filledGroup[T]) bool {
		return len(g.items) == 0
	})
}

// eachInLayout calls visit for c and every command below it that has an action, in the order of the
// help. rare is set if the help shows that command, or one above it, only on request.
func eachInLayout(app *cli.App, path string, c *cli.Command, visit func(path string, c *cli.Command, rare bool)) {
	if c.Action != nil {
		visit(path, c, false)
	}
	for _, group := range commandGroups(app, path, c.Subcommands) {
		for _, sub := range group.items {
			eachInLayout(app, path+" "+sub.Name, sub, func(path string, c *cli.Command, rare bool) {
				visit(path, c, rare || group.Detail == OnRequest)
			})
		}
	}
}

// summary is what lists say about a command: its Usage up to the first semicolon. The command's own
// help has the rest.
func summary(c *cli.Command) string {
	text, _, _ := strings.Cut(c.Usage, ";")
	return text
}
