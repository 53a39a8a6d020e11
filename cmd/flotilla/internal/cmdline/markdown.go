package cmdline

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

var markdownEscaper = strings.NewReplacer("|", `\|`, "*", `\*`, "<", `\<`)

// MarkdownCommands returns an index of all commands and a section for each, for the reference pages of the manual.
// The function flags returns what a section says about its command's flags.
func MarkdownCommands(app *cli.App, flags func(path string, c *cli.Command) string) string {
	var b strings.Builder
	b.WriteString("| command | purpose |\n|---|---|\n")
	for _, top := range visible(app.Commands) {
		fmt.Fprintf(&b, "| [%s](#flotilla-%[1]s) | %s |\n", top.Name, markdownEscaper.Replace(top.Usage))
	}
	for _, top := range visible(app.Commands) {
		fmt.Fprintf(&b, "\n## flotilla %s\n", top.Name)
		EachCommand([]*cli.Command{top}, func(path string, c *cli.Command) {
			if c != top {
				fmt.Fprintf(&b, "\n### flotilla %s\n", path)
			}
			fmt.Fprintf(&b, "\n`flotilla %s`: %s.\n", strings.TrimSpace(path+" "+c.ArgsUsage), markdownEscaper.Replace(c.Usage))
			fmt.Fprintf(&b, "\n```\n%s\n```\n%s", c.Description, flags(path, c))
		})
	}
	return b.String()
}

// MarkdownFlags returns a table of the flags of c, or one for each subject. A flag with the same help and default as one of common
// is only named.
func MarkdownFlags(c *cli.Command, common []cli.Flag) string {
	var b strings.Builder
	var named []string
	for _, group := range groupsOf(c) {
		head := "\n| flag | default | meaning |\n|---|---|---|\n"
		if group.subject != "" {
			head = "\n## " + strings.ToUpper(group.subject[:1]) + group.subject[1:] + "\n" + head
		}
		for _, f := range group.flags {
			t := describeFlag(f)
			if slices.ContainsFunc(common, func(other cli.Flag) bool { return describeFlag(other) == t }) {
				named = append(named, "`--"+f.Names()[0]+"`")
				continue
			}
			syntax := strings.ReplaceAll(strings.TrimSpace("--"+strings.Join(f.Names(), ", -")+" "+t.placeholder), "|", `\|`)
			fmt.Fprintf(&b, "%s| `%s` | %s | %s |\n", head, syntax, t.defaultValue, markdownEscaper.Replace(t.usage))
			head = ""
		}
	}
	if len(named) > 0 {
		fmt.Fprintf(&b, "\n[Common flags](#common-flags): %s.\n", strings.Join(named, ", "))
	}
	return b.String()
}
