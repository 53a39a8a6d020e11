package main

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// Every command that takes arguments receives the words for help as data.
func TestHelpWordsAreData(t *testing.T) {
	sh := &shell{out: io.Discard, err: io.Discard}
	eachCommand(newApp(sh).Commands, func(path string, c *cli.Command) {
		if c.ArgsUsage == "" {
			return
		}
		for _, data := range []string{"h", "help", "-- -h", "-- --help"} {
			app, got := newApp(sh), ""
			call, err := arrange(app, strings.Fields("flotilla "+path+" "+data))
			if err != nil {
				t.Fatal(err)
			}
			call.cmd.Action = func(c *cli.Context) error { got = c.Args().First(); return nil }
			if err := app.Run(call.args); err != nil || got != strings.TrimPrefix(data, "-- ") {
				t.Errorf("%s %s: got %q, %v", path, data, got, err)
			}
		}
	})
}

func TestEveryCommandHasHelpAndManual(t *testing.T) {
	app := newApp(&shell{})
	page := manPage(app)
	eachCommand(app.Commands, func(path string, _ *cli.Command) {
		var out strings.Builder
		if code := run(strings.Fields("flotilla help "+path), &shell{out: &out, err: &out}); code != exitOK || !strings.Contains(out.String(), "flotilla "+path+" - ") {
			t.Errorf("help %s: exit %d: %s", path, code, &out)
		}
		if !strings.Contains(page, `.SS "flotilla `+roffEscaper.Replace(path)) {
			t.Errorf("the manual lacks %s", path)
		}
	})
}

func TestCandidates(t *testing.T) {
	for typed, want := range map[string]string{
		"m": "member", "pu": "put", "help member dr": "drain", "nonsense ": "", "get ": "", "get -- --c": "",
		"get k --cons": "--consistency", "status -o j": "json", "status --output=j": "--output=json",
		"keyspace import ": "", "keyspace import a ": ":files",
		"serve --data ": ":directories", "serve --config=": ":files", "snapshot save --force ": ":files",
	} {
		words := strings.Split(typed, " ")
		got := candidates(newApp(&shell{}), words[:len(words)-1], words[len(words)-1])
		for i := range got {
			got[i], _, _ = strings.Cut(got[i], "\t")
		}
		if !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%q: %q, want %q", typed, got, want)
		}
	}
}
