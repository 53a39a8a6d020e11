//go:build !race

package app

import (
	"context"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

// runInstead runs a command line with action in the place of every command's own. The action gets
// the command's path.
func runInstead(line string, action func(path string) cli.ActionFunc) error {
	app := newApp(&shell.Shell{Out: io.Discard, Err: io.Discard})
	cmdline.EachCommand(app.Commands, func(path string, c *cli.Command) { c.Action = action(path) })
	_, err := cmdline.Run(context.Background(), app, strings.Fields(line))
	return err
}

// Every command that takes arguments receives the words for help as data.
func TestHelpWordsAreData(t *testing.T) {
	cmdline.EachCommand(newApp(&shell.Shell{}).Commands, func(path string, c *cli.Command) {
		if c.ArgsUsage == "" {
			return
		}
		for _, data := range []string{"h", "help", "-- -h", "-- --help"} {
			got := ""
			err := runInstead("flotilla "+path+" "+data, func(string) cli.ActionFunc {
				return func(c *cli.Context) error {
					got = c.Args().First()
					return nil
				}
			})
			if err != nil || got != strings.TrimPrefix(data, "-- ") {
				t.Errorf("%s %s: got %q, %v", path, data, got, err)
			}
		}
	})
}

func TestEveryCommandHasHelpAndManual(t *testing.T) {
	page := strings.ReplaceAll(printed(t, "man"), `\-`, "-")
	if !strings.Contains(page, "[$FLOTILLA_NODES] (default: ") {
		t.Error("the manual lacks a default")
	}
	cmdline.EachCommand(newApp(&shell.Shell{}).Commands, func(path string, _ *cli.Command) {
		help := strings.ReplaceAll(printed(t, strings.Fields("help "+path)...), "\\\n    ", "")
		if !strings.Contains(help, "flotilla "+path+" - ") {
			t.Errorf("help %s: %s", path, help)
		}
		if !strings.Contains(page, "\nflotilla "+path) {
			t.Errorf("the manual lacks %s", path)
		}
		for _, example := range examples[path] {
			if !strings.Contains(help, example) || !strings.Contains(page, example) {
				t.Errorf("the help or the manual lacks %q", example)
			}
		}
	})
}

// Every command has an example, and each example runs that command with flags that it has and the
// right number of arguments.
func TestExamples(t *testing.T) {
	unused, redirection := maps.Clone(examples), regexp.MustCompile(` [<>] .*`)
	cmdline.EachCommand(newApp(&shell.Shell{}).Commands, func(path string, _ *cli.Command) {
		if len(examples[path]) == 0 {
			t.Errorf("%s has no example in examples.go", path)
		}
		delete(unused, path)
		for _, example := range examples[path] {
			line := strings.ReplaceAll(
				redirection.ReplaceAllString(example, ""), "/etc/flotilla/", "../../../../deploy/",
			)
			ran := ""
			err := runInstead(line, func(path string) cli.ActionFunc {
				return cmdline.Action(func(context.Context, *cmdline.Settings) error {
					ran = path
					return nil
				})
			})
			if err != nil || ran != path {
				t.Errorf("%q ran %q instead of %q: %v", example, ran, path, err)
			}
		}
	})
	for path := range unused {
		t.Errorf("%s has examples, but is no command", path)
	}
}

func TestVersionHasItsName(t *testing.T) {
	if got := printed(t, "version", "-o", "table"); !strings.HasPrefix(got, "flotilla "+Release+" (commit ") {
		t.Errorf("version printed %q", got)
	}
}

func TestCandidates(t *testing.T) {
	for typed, want := range map[string]string{
		"m":                      "member",
		"pu":                     "",
		"kv pu":                  "put",
		"help member dr":         "drain",
		"nonsense ":              "",
		"kv get ":                "",
		"kv get -- --c":          "",
		"kv get k --cons":        "--consistency",
		"status -o j":            "json",
		"status --output=j":      "--output=json",
		"keyspace import ":       "",
		"keyspace import a ":     ":files",
		"serve --data ":          ":directories",
		"serve --config=":        ":files",
		"snapshot save --force ": ":files",
		"dev k":                  "kill",
		"dev --no":               "--nodes",
		"dev --data ":            ":directories",
		"etcd lease k":           "keep-alive",
		"kub":                    "kubernetes",
		"keyspace for":           "forget",
		"serve --scrub":          "--scrub-interval",
		"serve --help-":          "--help-all",
	} {
		var got []string
		for line := range strings.Lines(printed(t, strings.Split("__complete -- "+typed, " ")...)) {
			got = append(got, strings.Fields(line)[0])
		}
		if !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%q: %q, want %q", typed, got, want)
		}
	}
}
