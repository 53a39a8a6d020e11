package repocheck_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"path/filepath"
	"strings"
	"testing"
)

// sourceFile is one Go file of the module, parsed.
type sourceFile struct {
	path string // slash-separated, from the module's root
	ast  *ast.File
}

func (f sourceFile) pkg() string  { return path.Dir(f.path) }
func (f sourceFile) isTest() bool { return strings.HasSuffix(f.path, "_test.go") }

var fset = token.NewFileSet()

// parsed keeps the result of sources for the next test.
var parsed []sourceFile

// sources parses every Go file of this module; modules nested in it are not part of it.
func sources(t *testing.T) []sourceFile {
	t.Helper()
	if parsed == nil {
		parsed = parseModule(t, ".")
	}
	return parsed
}

// parseModule parses the Go files of the module in the folder root.
func parseModule(t *testing.T, root string) []sourceFile {
	t.Helper()
	var files []sourceFile
	err := filepath.WalkDir(root, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if p != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata" || isModule(p)) {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(p, ".go") {
			return nil
		}

		f, err := parser.ParseFile(fset, p, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files = append(files, sourceFile{path: filepath.ToSlash(p), ast: f})
		return nil
	})
	if err != nil {
		t.Fatalf("read the module's sources: %v", err)
	}

	if len(files) == 0 {
		t.Fatal("no Go file found: this test would check nothing")
	}
	return files
}

func isModule(dir string) bool {
	found, _ := filepath.Glob(filepath.Join(dir, "go.mod"))
	return len(found) > 0
}
