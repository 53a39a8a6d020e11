package repocheck_test

import (
	"go/ast"
	"go/parser"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// inventoryPage lists every place that destroys data, with the proof that it trusts.
const inventoryPage = "docs/internals/destroying.md"

// destroyers are the names of the functions and methods that destroy data, or have a node do it.
// os.Remove is not among them: nearly all its calls concern temporary files, and the few others are
// reached through one of these.
var destroyers = []string{
	"RemoveAll", "RemoveGroup", "DropLeftovers", "removeDamagedLinks",
	"DeleteGroup", "DeleteKeyspace", "DeleteKeyspaceAndRevoke",
	"ForceDeleteGroup", "ForceReplaceGroup", "ForceRestoreGroup", "ForceDeleteKeyspace",
	"ForceDeleteKeyspaceAndRevoke",
	"DiscardKeyspace", "DiscardLost", "DiscardAside",
}

// qualifiedDestroyers have names that are too common to be recognized without their package, or
// without the variable that has their receiver.
var qualifiedDestroyers = []string{"catalog.Discard", "aside.Discard", "reader.Purge"}

// isDestroying reports whether n mentions a destroyer, builds an update that drops a log, or looks
// like the call Delete(ctx, keys) of a bucket.
func isDestroying(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.SelectorExpr:
		qualified := lastName(n.X) + "." + n.Sel.Name
		return slices.Contains(destroyers, n.Sel.Name) || slices.Contains(qualifiedDestroyers, qualified)
	case *ast.CallExpr:
		return lastName(n.Fun) == "Delete" && len(n.Args) == 2
	case *ast.KeyValueExpr:
		return lastName(n.Key) == "Drop" && lastName(n.Value) != "false"
	}
	return false
}

// lastName returns c for the expressions c and a.b.c, and "" for any other.
func lastName(x ast.Expr) string {
	switch x := x.(type) {
	case *ast.Ident:
		return x.Name
	case *ast.SelectorExpr:
		return x.Sel.Name
	}
	return ""
}

// destroyingAdvice matches a text that names a command which destroys data, or tells its reader to
// empty a directory.
var destroyingAdvice = regexp.MustCompile(
	`flotilla (keyspace delete|group delete|backup purge|aside discard)|kubectl[^;]* delete (pvc|persistentvolume)|` +
		`\brm -|\bempty (that|its|the|this|their|all) [\w' ]*director|\bdelete the keyspace\b`)

func isDestroyingAdvice(n ast.Node) bool { return destroyingAdvice.MatchString(stringOf(n)) }

// isNotProduct matches the files that only tests use, and the examples in the program's help.
var isNotProduct = regexp.MustCompile(
	`_test\.go$|^(integration|scripts|examples|internal/testutil)/|test/|^cmd/flotilla/internal/app/examples\.go$`)

// placesWith returns the declarations of the product that contain a matching node, as "file:name".
func placesWith(t *testing.T, matches func(ast.Node) bool) map[string]bool {
	places := map[string]bool{}
	for _, f := range slices.Concat(sources(t), parseModule(t, "deploy/controller")) {
		if isNotProduct.MatchString(f.path) {
			continue
		}
		for name, decl := range declarations(f) {
			if containsMatch(decl, matches) {
				places[f.path+":"+name] = true
			}
		}
	}
	return places
}

func containsMatch(root ast.Node, matches func(ast.Node) bool) bool {
	for n := range ast.Preorder(root) {
		if matches(n) {
			return true
		}
	}
	return false
}

// listedPlace matches `file.go:name` and `file.go:name,other` in the inventory.
var listedPlace = regexp.MustCompile("`([\\w/.]+\\.go):([\\w,]+)`")

// placesInRows returns the places in the last column of the tables in text.
func placesInRows(text string) map[string]bool {
	places := map[string]bool{}
	for line := range strings.Lines(text) {
		cells := strings.Split(line, "|")
		if !strings.HasPrefix(line, "|") || len(cells) < 3 {
			continue
		}
		for _, m := range listedPlace.FindAllStringSubmatch(cells[len(cells)-2], -1) {
			for name := range strings.SplitSeq(m[2], ",") {
				places[m[1]+":"+name] = true
			}
		}
	}
	return places
}

// The author of a new way to destroy data must say which proof it trusts, and what is left if that
// proof is wrong. The same holds for a text that advises to destroy data.
func TestEveryPlaceThatDestroysIsInTheInventory(t *testing.T) {
	code, advice, found := strings.Cut(read(t, inventoryPage), "\n## Advice\n")
	if !found {
		t.Fatalf("%s has no section on advice", inventoryPage)
	}

	for _, part := range []struct {
		does    string
		listed  map[string]bool
		matches func(ast.Node) bool
	}{
		{"destroys data", placesInRows(code), isDestroying},
		{"names a command that destroys data", placesInRows(advice), isDestroyingAdvice},
	} {
		actual := placesWith(t, part.matches)
		for _, place := range slices.Sorted(maps.Keys(actual)) {
			if !part.listed[place] {
				t.Errorf("%s %s: give it a row in %s", place, part.does, inventoryPage)
			}
		}
		for _, place := range slices.Sorted(maps.Keys(part.listed)) {
			if !actual[place] {
				t.Errorf("%s no longer %s: take it out of %s", place, part.does, inventoryPage)
			}
		}
	}
}

func TestDestroyersAreRecognized(t *testing.T) {
	for source, want := range map[string]bool{
		`os.RemoveAll(dir)`:                             true,
		`each(dirs, os.RemoveAll)`:                      true,
		`wire.LogUpdate{Group: g, Drop: true}`:          true,
		`propose(catalog.Discard{ID: g})`:               true,
		`t.bucket.Delete(ctx, keys)`:                    true,
		`h.Admin().DiscardKeyspace(ctx, g)`:             true,
		`"run " + "flotilla keyspace " + "delete " + n`: true,
		`"empty that node's data directory"`:            true,
		`slices.Delete(list, 0, 1)`:                     false,
		`io.Copy(io.Discard, r)`:                        false,
		`"run flotilla keyspace set-aside"`:             false,
	} {
		x, err := parser.ParseExpr(source)
		check(t, err)
		if got := containsMatch(x, isDestroying) || containsMatch(x, isDestroyingAdvice); got != want {
			t.Errorf("%s is recognized: %v", source, got)
		}
	}
}
