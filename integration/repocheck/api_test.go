package repocheck_test

import (
	"flag"
	"go/ast"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

var rewriteAPI = flag.Bool("rewrite-api", false, "write the exported names to "+apiFile)

const apiFile = "testdata/api.txt"

// What other modules can import is a promise, so a name is neither added nor removed by accident.
func TestExportedNames(t *testing.T) {
	var names []string
	for _, f := range sources(t) {
		if importable(f) {
			for _, name := range exportedNames(f.ast) {
				names = append(names, path.Join("flotilla", f.pkg())+" "+name+"\n")
			}
		}
	}

	slices.Sort(names)
	names = slices.Compact(names) // files for different systems repeat names
	if *rewriteAPI {
		check(t, os.WriteFile(apiFile, []byte(strings.Join(names, "")), 0o644))
	}

	text, err := os.ReadFile(apiFile)
	check(t, err)
	listed := slices.Sorted(strings.Lines(strings.ReplaceAll(string(text), "\r\n", "\n")))
	for _, name := range missingFrom(listed, names) {
		t.Errorf("new: %sIf only sibling packages need it, put it into internal/. If users do, run this test with -rewrite-api.",
			name)
	}
	for _, name := range missingFrom(names, listed) {
		t.Errorf("gone: %sA released name must stay. For any other, run this test with -rewrite-api.", name)
	}
}

// missingFrom returns the names that sorted lacks.
func missingFrom(sorted, names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, found := slices.BinarySearch(sorted, name)
		return found
	})
}

// importable reports whether f is part of a package for other modules. Of integration/ and
// examples/, only clustertest is.
func importable(f sourceFile) bool {
	folders := strings.Split(f.pkg(), "/")
	ours := folders[0] == "examples" || folders[0] == "integration" && f.pkg() != "integration/clustertest"
	return !f.isTest() && f.ast.Name.Name != "main" && !slices.Contains(folders, "internal") && !ours
}

// exportedNames returns the exported declarations of a file. Methods and fields are named as
// Type.Name.
func exportedNames(f *ast.File) (names []string) {
	add := func(prefix string, ids ...*ast.Ident) {
		for _, id := range ids {
			if id.IsExported() {
				names = append(names, prefix+id.Name)
			}
		}
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			if n.Recv == nil {
				add("", n.Name)
			} else if receiver := typeName(n.Recv.List[0].Type); receiver.IsExported() {
				add(receiver.Name+".", n.Name)
			}
		case *ast.ValueSpec:
			add("", n.Names...)
		case *ast.TypeSpec:
			add("", n.Name)
			if n.Name.IsExported() {
				add(n.Name.Name+".", members(n.Type)...)
			}
		default:
			return true
		}
		return false
	})
	return names
}

// members returns the fields of a struct or the methods of an interface, embedded ones under their
// type's name.
func members(t ast.Expr) (names []*ast.Ident) {
	var list []*ast.Field
	switch t := t.(type) {
	case *ast.StructType:
		list = t.Fields.List
	case *ast.InterfaceType:
		list = t.Methods.List
	}
	for _, field := range list {
		names = append(names, field.Names...)
		if len(field.Names) == 0 {
			names = append(names, typeName(field.Type))
		}
	}
	return names
}

// typeName returns the name in a type such as *pkg.Name[T].
func typeName(t ast.Expr) *ast.Ident {
	switch t := t.(type) {
	case *ast.Ident:
		return t
	case *ast.SelectorExpr:
		return t.Sel
	case *ast.StarExpr:
		return typeName(t.X)
	case *ast.IndexExpr:
		return typeName(t.X)
	case *ast.IndexListExpr:
		return typeName(t.X)
	}
	return ast.NewIdent("_")
}
