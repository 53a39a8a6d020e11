//go:build e2e

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
)

// firstPages start their own cluster and need only Go and bash, so every run of the tests
// follows them.
var firstPages = []string{"README.md", "docs/tutorial.md", "examples/README.md"}

// The guide is run as a reader would run it: each page from top to bottom, in a shell, against real
// nodes. Pages other than firstPages begin with the cluster that docs/install.md leaves.
// docs/disasters.md needs a backup, so docs/backup.md is run as its beginning. docs/renewal.md
// needs step-ca, so the tests in renewal_test.go run it, with the tag long. The first line of a
// block says how it is run:
//
//	sh                         each command runs once, and must succeed
//	console                    the same for each line that begins with "$ ", whose output must have the lines below it (see shows)
//	console fails              each command must fail with that output
//	console eventually         each command is repeated until its output fits, or until it succeeds if no output is shown
//	console background [NAME]  the command keeps running until the page ends
//	console output NAME        no command: more output of the one that runs under that name
//	yaml FILE                  the block is saved as that file
//	sh SCRIPT.sh NAME          not run here, because the part NAME of that script in scripts/ takes these steps
//	sh unrun, console unrun    not run; TestManualNamesRealCommands in the program still checks its commands and flags
//
// A line <!-- test: COMMAND --> is a step that readers do not see. It can also be "start-node
// ID..." or "kill-node ID...".
func TestManual(t *testing.T) {
	for _, page := range guidePages(t) {
		t.Run(page, func(t *testing.T) {
			text, first := readSource(t, page), slices.Contains(firstPages, page)
			if testenv.Quick() {
				// the tutorial's tenants
				text = regexp.MustCompile(`\b1000\b`).ReplaceAllString(text, "10")
			}

			blocks := blocksToRun(t, page, text)
			switch {
			case first && len(blocks) == 0:
				t.Fatal("the page has no commands")
			case page == "docs/backup.md", page == "docs/renewal.md",
				!slices.ContainsFunc(blocks, func(b block) bool { return b.language != "yaml" }):
				return
			}

			t.Parallel()
			r := newPageRunner(t)
			if !first && page != "docs/install.md" {
				r.runBlocks(blocksToRun(t, "docs/install.md", readSource(t, "docs/install.md")))
			}

			switch page {
			case "docs/migrate-from-etcd.md", "docs/migrate-offline.md":
				r.migrate(blocks)
			case "docs/disasters.md":
				r.runBlocks(slices.Concat(blocksToRun(t, "docs/backup.md", readSource(t, "docs/backup.md")), blocks))
			case "docs/standby.md":
				r.failOver(blocks)
			default:
				r.runBlocks(blocks)
			}
		})
	}
}

func guidePages(t *testing.T) []string {
	paths, err := filepath.Glob("../docs/*.md")
	if err != nil || len(paths) == 0 {
		t.Fatalf("found no guide: %v", err)
	}
	pages := slices.Clone(firstPages)
	for _, path := range paths {
		if page := strings.TrimPrefix(path, "../"); !slices.Contains(pages, page) {
			pages = append(pages, page)
		}
	}
	return pages
}

func readSource(t *testing.T, path string) string {
	text, err := os.ReadFile(filepath.Join("..", path))
	must(t, err)
	return string(text)
}

// readScript returns scripts/NAME.sh together with its parts in scripts/NAME.
func readScript(t *testing.T, name string) string {
	texts := []string{readSource(t, "scripts/"+name)}
	// the pattern is valid
	parts, _ := filepath.Glob("../scripts/" + strings.TrimSuffix(name, ".sh") + "/*.sh")
	for _, part := range parts {
		texts = append(texts, readSource(t, strings.TrimPrefix(part, "../")))
	}
	return strings.Join(texts, "\n")
}

// block is a fenced block or a hidden step. Its first three fields are the words after the fence.
type block struct{ language, how, name, text string }

var blockOrHiddenStep = regexp.MustCompile("(?m)^( *)```(.*)\n((?s:.*?))^ *```|^ *<!-- test: (.*) -->")

// blocksToRun returns the blocks of a page that this test runs, and checks the marks of the others.
func blocksToRun(t *testing.T, page, text string) (blocks []block) {
	for _, m := range blockOrHiddenStep.FindAllStringSubmatch(text, -1) {
		words := append(strings.Fields(m[2]), "", "", "")
		b := block{words[0], words[1], words[2], strings.ReplaceAll("\n"+m[3], "\n"+m[1], "\n")[1:]}
		switch {
		case m[4] != "":
			blocks = append(blocks, block{language: "sh", text: m[4]})
		case strings.HasSuffix(b.how, ".sh"):
			script := readScript(t, b.how)
			if b.name == "" || !strings.Contains(script, page) || !strings.Contains(script, b.name) {
				t.Errorf("scripts/%s does not name both this page and its block %q", b.how, b.name)
			}
		case b.how == "unrun", b.language == "text", b.language == "go", b.language == "yaml" && b.how == "":
		case b.language == "sh", b.language == "console", b.language == "yaml":
			blocks = append(blocks, b)
		default:
			t.Errorf("this block does not say how it is run:\n%s", m[0])
		}
	}
	return blocks
}

// step is one command, and the output that the page shows for it.
type step struct{ command, want string }

var hereDocument = regexp.MustCompile(`<<-?['"]?([A-Z]+)`)

// steps splits a block into its commands. A block of sh is one step, so that it may have loops.
func (b block) steps() (steps []step) {
	if b.language == "sh" {
		return []step{{command: b.text}}
	}
	for _, text := range strings.Split("\n"+b.text, "\n$ ")[1:] {
		lines, last := strings.Split(text, "\n"), 0
		for strings.HasSuffix(lines[last], `\`) {
			last++
		}
		if m := hereDocument.FindStringSubmatch(lines[last]); m != nil {
			last = max(last, slices.Index(lines, m[1]))
		}
		steps = append(steps, step{strings.Join(lines[:last+1], "\n"), strings.Join(lines[last+1:], "\n")})
	}
	return steps
}

func (r *pageRunner) runBlocks(blocks []block) {
	for _, b := range blocks {
		b.text = r.localize(b.text)
		switch {
		case b.language == "yaml":
			r.write(b.how, b.text)
		case b.how == "output":
			r.await(step{b.name, b.text}, r.running[b.name].output)
		default:
			for _, s := range b.steps() {
				r.runStep(b, s)
			}
		}
	}
}

func (r *pageRunner) runStep(b block, s step) {
	if s.command == "flotilla status" {
		s.command += " --short" // the guide shows what a terminal gets
	}
	switch b.how {
	case "background":
		r.running[b.name] = r.start(s.command)
		r.await(s, r.running[b.name].output)
	case "eventually":
		r.await(s, func() (string, error) { return r.run(s.command) })
	case "", "fails":
		if r.controlNodes(s.command) {
			return
		}
		if out, err := r.run(s.command); (err != nil) != (b.how == "fails") || !outputMatches(out, s.want) {
			r.t.Fatal(s.mismatch(out, err))
		}
	default:
		r.t.Fatalf("no kind of block is called %q", b.how)
	}
}

func (r *pageRunner) await(s step, output func() (string, error)) {
	var out string
	var err error
	// Each try may start a process.
	schedule := poll.Every(100*time.Millisecond).Backoff(0.25, waitTimeout).For(waitTimeout)
	matches := schedule.Wait(context.Background(), func() bool {
		out, err = output()
		return outputMatches(out, s.want) && (err == nil || s.want != "")
	})
	if !matches {
		r.t.Fatal(s.mismatch(out, err))
	}
}

func (s step) mismatch(out string, err error) string {
	return fmt.Sprintf("$ %s\n%s\nerror: %v; the page says:\n%s", s.command, out, err, s.want)
}

// outputMatches reports whether out has the lines of want, in order. In want, "..." stands for
// anything, and ports and the width of spaces may differ.
func outputMatches(out, want string) bool {
	var lines []string
	for line := range strings.Lines(want) {
		line = regexp.QuoteMeta(strings.Join(strings.Fields(line), " "))
		line = regexp.MustCompile(`:\d{4,5}\b`).ReplaceAllLiteralString(line, `:\d+`)
		lines = append(lines, "^ *"+strings.NewReplacer(`\.\.\.`, ".*", " ", " +").Replace(line)+" *$")
	}
	return regexp.MustCompile("(?m)" + strings.Join(lines, "(?s:.*)")).MatchString(out)
}
