package repocheck_test

import (
	"go/ast"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The root folder is the first thing that a reader sees, and its files must not hide the folders.
func TestRootFolderIsSmall(t *testing.T) {
	const limit = 20
	files, err := filepath.Glob("*.go")
	check(t, err)
	if len(files) == 0 || len(files) > limit {
		t.Errorf("the root folder has %d Go files, %d at most: machinery belongs in internal/host, tests of clusters in integration/library",
			len(files), limit)
	}
}

// Every package has a comment that says what it hides and guarantees, and every exported name of
// the API has one too.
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

// undocumented returns the first exported name of a top-level declaration that has no comment
// at all.
func undocumented(decl ast.Decl) (string, bool) {
	switch d := decl.(type) {
	case *ast.FuncDecl:
		return d.Name.Name, d.Name.IsExported() && d.Doc == nil && exportedReceiver(d)
	case *ast.GenDecl:
		for _, spec := range d.Specs {
			s, ok := spec.(*ast.TypeSpec)
			if ok && s.Name.IsExported() && d.Doc == nil && s.Doc == nil && s.Comment == nil {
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

// A sleep that makes a race go away only hides a bug. Tests that run in bubbles of fake time may
// sleep, because there a sleep is an exact step.
func TestNoSleepOutsideProcessTests(t *testing.T) {
	files := sources(t)
	bubbles := map[string]bool{}
	for _, f := range files {
		bubbles[f.pkg()] = bubbles[f.pkg()] || f.isTest() && uses(f, "synctest", "Test")
	}
	for _, f := range files {
		if f.isTest() && bubbles[f.pkg()] || f.pkg() == "integration" {
			continue
		}
		if uses(f, "time", "Sleep") {
			t.Errorf("%s: time.Sleep outside a bubble of fake time", f.path)
		}
	}
}

// uses reports whether f mentions pkg.name.
func uses(f sourceFile, pkg, name string) bool {
	for n := range ast.Preorder(f.ast) {
		if sel, ok := n.(*ast.SelectorExpr); ok && sel.Sel.Name == name {
			if id, ok := sel.X.(*ast.Ident); ok && id.Name == pkg {
				return true
			}
		}
	}
	return false
}

var mappedFile = regexp.MustCompile(`[\w*]+\.go\b`)

// A section "Files" in a package comment is how a reader finds a subject. So it must name every
// source file, and no file that is gone.
func TestMapsOfFilesAreComplete(t *testing.T) {
	for _, doc := range sources(t) {
		_, section, hasMap := strings.Cut(doc.ast.Doc.Text(), "\n# Files\n")
		if !hasMap {
			continue
		}

		section, _, _ = strings.Cut(section, "\n# ")
		mapped := []string{doc.path}
		for _, pattern := range mappedFile.FindAllString(section, -1) {
			files, _ := fs.Glob(os.DirFS("."), path.Join(doc.pkg(), pattern))
			mapped = append(mapped, files...)
			if len(files) == 0 {
				t.Errorf("%s names %s, which does not exist", doc.path, pattern)
			}
		}

		for _, f := range sources(t) {
			if f.pkg() == doc.pkg() && !f.isTest() && !slices.Contains(mapped, f.path) {
				t.Errorf("%s is not on the map in %s", f.path, doc.path)
			}
		}
	}
}
