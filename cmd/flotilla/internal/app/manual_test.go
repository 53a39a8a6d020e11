package app

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

var (
	codeInPage = regexp.MustCompile("(?s)```(\\w*)[^\n]*(.*?)```|`([^`]+)`")
	// invocation finds the program at the start of a command, also behind kubectl exec, and takes
	// its words up to the command's end.
	invocation  = regexp.MustCompile(`(?m)(?:^ *|[$|&;] |\(|-- |\./cmd/)flotilla ([^|;&#()\n]*)`)
	commandWord = regexp.MustCompile(`^[a-z][a-z-]*$`)
	flagWord    = regexp.MustCompile(`^\[?--?([a-z][a-z0-9-]*)`)
)

// Many commands in the manual cannot run in a test, because they have placeholders or need a
// bucket. They must at least exist.
func TestManualNamesRealCommands(t *testing.T) {
	root := &cli.Command{Name: "flotilla", Subcommands: newApp(&shell.Shell{Out: io.Discard, Err: io.Discard}).Commands}
	checked := 0
	for _, pattern := range []string{"README.md", "docs/*.md", "docs/reference/*.md"} {
		pages, _ := filepath.Glob("../../../../" + pattern) // the pattern is valid
		for _, page := range pages {
			text, err := os.ReadFile(page)
			if err != nil {
				t.Fatal(err)
			}
			for _, line := range commandLinesIn(string(text), root) {
				checked++
				err := lookUpCommandLine(root, strings.Fields(strings.TrimPrefix(line, "help")))
				if err != nil {
					t.Errorf("%s: flotilla %s: %v", page, line, err)
				}
			}
		}
	}
	if checked < 100 {
		t.Errorf("found only %d commands in the manual", checked)
	}
}

// commandLinesIn returns what follows "flotilla" in a page's code. Running text may leave that word
// out, as in `keyspace restore --at`.
func commandLinesIn(page string, root *cli.Command) (lines []string) {
	for _, m := range codeInPage.FindAllStringSubmatch(page, -1) {
		code := strings.ReplaceAll(m[2], "\\\n", " ")
		switch language, inline := m[1], strings.Fields(m[3]); {
		case len(inline) > 1:
			code = strings.Join(inline, " ")
			if c := root.Command(inline[0]); c != nil && c.Command(inline[1]) != nil {
				code = "flotilla " + code
			}
		case language == "console":
			code = strings.Join(regexp.MustCompile(`(?m)^ *\$ .*`).FindAllString(code, -1), "\n")
		case language != "sh" && language != "":
			continue
		}
		for _, call := range invocation.FindAllStringSubmatch(code, -1) {
			lines = append(lines, call[1])
		}
	}
	return lines
}

func lookUpCommandLine(c *cli.Command, words []string) error {
	for ; len(words) > 0 && len(c.Subcommands) > 0 && commandWord.MatchString(words[0]); words = words[1:] {
		c = c.Command(words[0])
		if c == nil {
			return fmt.Errorf("there is no command %s", words[0])
		}
	}
	for _, word := range words {
		m := flagWord.FindStringSubmatch(word)
		if m != nil &&
			m[1] != "help" &&
			!slices.ContainsFunc(c.Flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), m[1]) }) {
			return fmt.Errorf("%s has no flag %s", c.Name, word)
		}
	}
	return nil
}
