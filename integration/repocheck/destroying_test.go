package repocheck_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// inventoryPage lists every place that destroys data, with the proof that it trusts.
const inventoryPage = "integration/destroying.md"

// destroyers are the names of the functions and methods that destroy data, or have a node do it.
var destroyers = []string{
	"RemoveAll", "RemoveGroup", "DropLeftovers", "removeDamagedLinks",
	"DeleteGroup", "DeleteClosed", "DeleteKeyspace", "DeleteKeyspaceWith", "DeleteKeyspaceAndRevoke",
	"ForceDeleteGroup", "ForceReplaceGroup", "ForceRestoreGroup", "ForceDeleteKeyspace",
	"ForceDeleteKeyspaceAndRevoke", "SucceedGroup",
	"DiscardUploaded", "DiscardLost", "DiscardAside",
}

// qualifiedDestroyers have names that are too common to be recognized without their package, or
// without the variable or the method that gives their receiver.
var qualifiedDestroyers = []string{
	"catalog.Discard", "aside.Discard", "reader.Purge",
	"Snapshots.Drop", "store.Drop",
	"lc.Discard", "lifecycle.Discard", "Lifecycle.Discard",
	"lc.Delete", "lifecycle.Delete", "Lifecycle.Delete", "keyspaces.Delete",
}

// fileDestroyers remove a file, cut it short, or put another in its place.
var fileDestroyers = []string{"os.Remove", "os.Rename", "os.Truncate", "os.O_TRUNC", "os.Create", "os.WriteFile"}

// openFile matches the names that variables of open files have. Without types, only that tells a
// file's Truncate from that of a time.
var openFile = regexp.MustCompile(`^(f|fd|out|file|\w+File)$`)

// destroysFile reports whether n mentions one of fileDestroyers, or such a method of an open file.
func destroysFile(n ast.Node) bool {
	x, isSelector := n.(*ast.SelectorExpr)
	if !isSelector {
		return false
	}
	receiver, name := lastName(x.X), x.Sel.Name
	return slices.Contains(fileDestroyers, receiver+"."+name) ||
		openFile.MatchString(receiver) && (name == "Truncate" || name == "Rename")
}

// wrappers has the names of the functions of one package that destroy a file whose path they are
// given. Such a function decides nothing, so its callers are places too.
type wrappers map[string]bool

// wrappersIn finds the wrappers among the declarations of a package, also those of other wrappers.
func wrappersIn(decls []ast.Node) wrappers {
	w := wrappers{}
	for known := -1; known < len(w); {
		known = len(w)
		for _, decl := range decls {
			if f, isFunc := decl.(*ast.FuncDecl); isFunc && w.destroysParameter(f) {
				w[f.Name.Name] = true
			}
		}
	}
	return w
}

// destroysParameter reports whether f passes one of its strings to a call that destroys a file.
func (w wrappers) destroysParameter(f *ast.FuncDecl) bool {
	var paths []string
	for _, field := range f.Type.Params.List {
		for _, name := range field.Names {
			if lastName(field.Type) == "string" {
				paths = append(paths, name.Name)
			}
		}
	}
	isPath := func(x ast.Expr) bool {
		name, isName := x.(*ast.Ident)
		return isName && slices.Contains(paths, name.Name)
	}
	return containsMatch(f, func(n ast.Node) bool {
		call, isCall := n.(*ast.CallExpr)
		return isCall && slices.ContainsFunc(call.Args, isPath) && (w.isCalledBy(call) || containsMatch(call, destroysFile))
	})
}

func (w wrappers) isCalledBy(n ast.Node) bool {
	call, isCall := n.(*ast.CallExpr)
	return isCall && w[lastName(call.Fun)]
}

// destroyingIn returns the test for a node that destroys data, in a package of decls.
func destroyingIn(decls []ast.Node) func(ast.Node) bool {
	w := wrappersIn(decls)
	return func(n ast.Node) bool { return isDestroying(n) || destroysFile(n) || w.isCalledBy(n) }
}

// isDestroying reports whether n mentions a destroyer, builds an update that drops a log, or looks
// like the call Delete(ctx, keys) of a bucket.
func isDestroying(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.SelectorExpr:
		receiver := n.X
		if call, isCall := receiver.(*ast.CallExpr); isCall {
			receiver = call.Fun
		}
		qualified := lastName(receiver) + "." + n.Sel.Name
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

func adviceIn([]ast.Node) func(ast.Node) bool { return isDestroyingAdvice }

// isNotProduct matches the files that only tests use, and the examples in the program's help.
var isNotProduct = regexp.MustCompile(
	`_test\.go$|^(integration|scripts|examples|internal/testutil)/|test/|^cmd/flotilla/internal/app/examples\.go$`)

// placesWith returns the declarations of the product that contain a matching node, as "file:name".
// matcherFor is given the declarations of each package.
func placesWith(t *testing.T, matcherFor func([]ast.Node) func(ast.Node) bool) map[string]bool {
	packages := map[string][]ast.Node{}
	placeOf := map[ast.Node]string{}
	for _, f := range slices.Concat(sources(t), parseModule(t, "deploy/controller")) {
		if isNotProduct.MatchString(f.path) {
			continue
		}
		for name, decl := range declarations(f) {
			packages[f.pkg()] = append(packages[f.pkg()], decl)
			placeOf[decl] = f.path + ":" + name
		}
	}

	places := map[string]bool{}
	for _, decls := range packages {
		matches := matcherFor(decls)
		for _, decl := range decls {
			if containsMatch(decl, matches) {
				places[placeOf[decl]] = true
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
		does       string
		listed     map[string]bool
		matcherFor func([]ast.Node) func(ast.Node) bool
	}{
		{"destroys data", placesInRows(code), destroyingIn},
		{"names a command that destroys data", placesInRows(advice), adviceIn},
	} {
		actual := placesWith(t, part.matcherFor)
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
		`node.Lifecycle().Discard(ctx, g)`:              true,
		`"run " + "flotilla keyspace " + "delete " + n`: true,
		`"empty that node's data directory"`:            true,
		`os.Remove(path)`:                               true,
		`os.Rename(next, path)`:                         true,
		`os.OpenFile(path, os.O_RDWR|os.O_TRUNC, 0)`:    true,
		`v.File.fd.Truncate(end)`:                       true,
		`e.cfg.Snapshots.Drop(id)`:                      true,
		`time.Now().Truncate(time.Second)`:              false,
		`slices.Delete(list, 0, 1)`:                     false,
		`io.Copy(io.Discard, r)`:                        false,
		`"run flotilla keyspace set-aside"`:             false,
	} {
		x, err := parser.ParseExpr(source)
		check(t, err)
		if got := containsMatch(x, destroyingIn(nil)) || containsMatch(x, isDestroyingAdvice); got != want {
			t.Errorf("%s is recognized: %v", source, got)
		}
	}
}

func TestWrappersOfARemovalAreFollowed(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "", `package p
		func prune() { quietly(path(5)) }
		func quietly(path string) { _ = remove(path) }
		func remove(path string) error { return os.Remove(path) }
		func tick() { prune() }`, 0)
	check(t, err)
	var decls []ast.Node
	for _, decl := range file.Decls {
		decls = append(decls, decl)
	}

	matches := destroyingIn(decls)
	for i, want := range []bool{true, true, true, false} {
		if got := containsMatch(decls[i], matches); got != want {
			t.Errorf("function %d is a place: %v", i+1, got)
		}
	}
}
