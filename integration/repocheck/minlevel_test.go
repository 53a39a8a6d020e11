package repocheck_test

import (
	"go/ast"
	"path"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"flotilla/internal/format/level"
)

const levelPackage = "internal/format/level"

// readsOldData matches the name of a file that reads what an earlier release has stored, such as
// oldcatalogs.go or holders_level8.go.
var readsOldData = regexp.MustCompile(`^(old\w+|\w+_level\d+)\.go$`)

// levelsBelowMinLevel returns the names of the constants for such levels.
func levelsBelowMinLevel(t *testing.T) (names []string) {
	for _, f := range sources(t) {
		for _, c := range constants(f) {
			if kind, _ := c.Type.(*ast.Ident); f.pkg() != levelPackage || kind.String() != "Level" {
				continue
			}
			literal, _ := c.Values[0].(*ast.BasicLit)
			if number, _ := strconv.Atoi(literal.Value); level.Level(number) < level.MinServing {
				names = append(names, c.Names[0].Name)
			}
		}
	}
	if len(names) != int(level.MinServing)-1 {
		t.Fatalf("the levels below the minimum serving level are not all found: %v", names)
	}
	return names
}

// A node serves only from level.MinServing on, so a branch for a lower level is dead code, unless
// it replays a logged command of group 0, checks a stored catalog, or reads an old file. Tests may
// name any level, to make such data.
func TestOnlyReadersOfOldDataKnowLevelsBelowMinLevel(t *testing.T) {
	below := levelsBelowMinLevel(t)
	for _, f := range sources(t) {
		if f.isTest() || f.pkg() == "catalog" || f.pkg() == levelPackage || readsOldData.MatchString(path.Base(f.path)) {
			continue
		}
		imported := ""
		for _, spec := range f.ast.Imports {
			if spec.Path.Value == strconv.Quote("flotilla/"+levelPackage) {
				imported = "level"
				if spec.Name != nil {
					imported = spec.Name.Name
				}
			}
		}

		ast.Inspect(f.ast, func(n ast.Node) bool {
			if name, ok := n.(*ast.SelectorExpr); ok && slices.Contains(below, name.Sel.Name) {
				if pkg, ok := name.X.(*ast.Ident); ok && pkg.Name == imported {
					t.Errorf("%s: level.%s is below the minimum serving level: delete the branch, or move it to a file old*.go",
						fset.Position(n.Pos()), name.Sel.Name)
				}
			}
			return true
		})
	}
}
