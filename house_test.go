package flotilla_test

import (
	"go/ast"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// A file or function past these sizes has more than one job.
const (
	maxFileLines     = 600
	maxFunctionLines = 70
)

// TestSizes keeps files and functions small enough to be read.
func TestSizes(t *testing.T) {
	for _, f := range sources(t) {
		if f.lines > maxFileLines {
			t.Errorf("%s has %d lines, %d at most: split it by noun", f.path, f.lines, maxFileLines)
		}
		if f.isTest() {
			continue
		}
		for _, decl := range f.ast.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			if n := fset.Position(fn.End()).Line - fset.Position(fn.Pos()).Line + 1; n > maxFunctionLines {
				t.Errorf("%s: %s has %d lines, %d at most", fset.Position(fn.Pos()), fn.Name.Name, n, maxFunctionLines)
			}
		}
	}
}

// TestPackageComments asks every package to say what it hides and guarantees, and every exported name
// of the house's API for a comment.
func TestPackageComments(t *testing.T) {
	commented := map[string]bool{}
	for _, f := range sources(t) {
		if f.isTest() {
			continue
		}
		commented[f.pkg()] = commented[f.pkg()] || len(f.ast.Doc.Text()) > 60
		for _, decl := range f.ast.Decls {
			if name, ok := undocumented(decl); ok {
				t.Errorf("%s: exported %s has no doc comment", fset.Position(decl.Pos()), name)
			}
		}
	}
	for pkg, ok := range commented {
		if !ok {
			t.Errorf("package %s has no package comment worth the name", pkg)
		}
	}
}

// undocumented returns the first exported name of a top-level declaration that has no comment at all.
func undocumented(decl ast.Decl) (string, bool) {
	switch d := decl.(type) {
	case *ast.FuncDecl:
		return d.Name.Name, d.Name.IsExported() && d.Doc == nil && exportedReceiver(d)
	case *ast.GenDecl:
		for _, spec := range d.Specs {
			if s, ok := spec.(*ast.TypeSpec); ok && s.Name.IsExported() && d.Doc == nil && s.Doc == nil && s.Comment == nil {
				return s.Name.Name, true
			}
		}
	}
	return "", false
}

// exportedReceiver reports whether fn is a function or a method of an exported type.
func exportedReceiver(fn *ast.FuncDecl) bool {
	if fn.Recv == nil {
		return true
	}
	exported := false
	ast.Inspect(fn.Recv, func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok && id.IsExported() {
			exported = true
		}
		return true
	})
	return exported
}

// TestNoSleepOutsideProcessTests: a sleep that makes a race go away is a bug waiting. Tests of a package
// that runs in bubbles of fake time may sleep there: it is an exact step then and not a hope.
func TestNoSleepOutsideProcessTests(t *testing.T) {
	files := sources(t)
	bubbles := map[string]bool{}
	for _, f := range files {
		bubbles[f.pkg()] = bubbles[f.pkg()] || f.isTest() && imports(f, "testing/synctest")
	}
	for _, f := range files {
		if f.isTest() && bubbles[f.pkg()] || f.pkg() == "integration" {
			continue
		}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			sel, ok := n.(*ast.SelectorExpr)
			if !ok {
				return true
			}
			if id, ok := sel.X.(*ast.Ident); ok && id.Name == "time" && sel.Sel.Name == "Sleep" {
				t.Errorf("%s: time.Sleep outside a bubble of fake time", fset.Position(sel.Pos()))
			}
			return true
		})
	}
}

func imports(f sourceFile, path string) bool {
	return slices.ContainsFunc(f.ast.Imports, func(imp *ast.ImportSpec) bool { return imp.Path.Value == strconv.Quote(path) })
}

var testName = regexp.MustCompile(`\b(?:Test|Fuzz)[A-Z]\w+`)

// TestPromisesNameTests checks that every test named in docs/promises.md exists.
func TestPromisesNameTests(t *testing.T) {
	page, err := os.ReadFile("docs/promises.md")
	check(t, err)
	declared := map[string]bool{}
	for _, f := range sources(t) {
		for _, decl := range f.ast.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok {
				declared[fn.Name.Name] = true
			}
		}
	}
	for _, name := range testName.FindAllString(string(page), -1) {
		if !declared[name] {
			t.Errorf("docs/promises.md names %s, which does not exist", name)
		}
	}
}

var quotedCode = regexp.MustCompile("(?ms)^```go (\\S+)\n(.*?)^```")

// A block of Go in the manual names the file that it quotes. Its lines must stand there in the same order, so they compile.
func TestManualQuotesRealCode(t *testing.T) {
	for _, page := range []string{"README.md", "docs/embedding.md"} {
		text, err := os.ReadFile(page)
		check(t, err)
		blocks := quotedCode.FindAllStringSubmatch(string(text), -1)
		if all := strings.Count(string(text), "```go"); all == 0 || len(blocks) != all {
			t.Errorf("%s: %d of %d blocks of Go name their file", page, len(blocks), all)
		}
		for _, block := range blocks {
			source, err := os.ReadFile(block[1])
			check(t, err)
			rest, found := string(source), false
			for line := range strings.Lines(block[2]) {
				if _, rest, found = strings.Cut(rest, strings.TrimLeft(line, "\t")); !found {
					t.Errorf("%s quotes a line that %s does not have there: %s", page, block[1], line)
					break
				}
			}
		}
	}
}

// The README promises a whole service in 50 lines.
func TestExampleServiceIsShort(t *testing.T) {
	lines := 0
	for _, f := range sources(t) {
		if f.pkg() == "examples/service" {
			lines += f.lines
		}
	}
	if lines == 0 || lines > 50 {
		t.Errorf("examples/service has %d lines", lines)
	}
}
