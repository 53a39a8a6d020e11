package cmdline

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// Detail says how much --help shows of a Group of commands or flags. --help-all shows every group
// in full. Detail affects only the help. Commands and flags that it hides still work, and are still
// offered by completion and by suggestions.
type Detail int

const (
	// Described is for everyday commands and flags. The help has a line of description for each.
	Described Detail = iota
	// Named is for the commands and flags of an occasional task. The help lists only their names.
	Named
	// OnRequest is for superseded or rarely used commands and flags. Only --help-all shows them.
	OnRequest
)

// Group is one section of the help: the commands or the flags that serve one task, under a title.
type Group struct {
	Title  string
	Detail Detail
	// Names has the names of the commands or flags, separated by spaces, in the order in which the
	// help lists them.
	Names string
}

// Layout divides the long lists of the help into groups. Commands has the groups for each command's
// subcommands, and Flags those for its flags. The key of both maps is the command's path, such as
// "keyspace", or "" for the program itself. Commands and flags that no group lists appear in an
// extra group at the end.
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

// fill puts each of items into the group that names it, and leaves out empty groups. The remaining
// items form a last group. kind, which is "Commands" or "Flags", is used for its title.
func fill[T any](groups []Group, kind string, items []T, nameOf func(T) string) (filled []filledGroup[T]) {
	// rest has the items that no group has taken yet.
	rest := filledGroup[T]{Title: kind, items: slices.Clone(items)}
	for _, group := range groups {
		g := filledGroup[T]{Group: group}
		for name := range strings.FieldsSeq(group.Names) {
			if i := slices.IndexFunc(rest.items, func(item T) bool { return nameOf(item) == name }); i >= 0 {
				g.items = append(g.items, rest.items[i])
				rest.items = slices.Delete(rest.items, i, i+1)
			}
		}
		filled = append(filled, g)
		// If there is any other group, the last one is titled "Other commands" or "Other flags".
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

// summary returns the short description of c for lists of commands: its Usage up to the first
// semicolon. The command's own help shows the whole Usage.
func summary(c *cli.Command) string {
	text, _, _ := strings.Cut(c.Usage, ";")
	return text
}
