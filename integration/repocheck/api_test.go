package repocheck_test

import (
	"flag"
	"go/ast"
	"go/token"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var rewriteAPI = flag.Bool("rewrite-api", false, "write the names that the manual shows to "+apiFile)

const (
	apiFile = "testdata/api.txt"
	// notForUsers, in the comment of a function or type, takes it out of the API.
	notForUsers = "flotilla's own packages"
)

// What users are shown is a promise, so such a name is neither added nor removed by accident. A
// listed name stays listed if the manual drops it, because programs were written from that manual.
func TestExportedNames(t *testing.T) {
	exported, shown := userAPI(t)
	listed := slices.Sorted(strings.SplitSeq(strings.TrimSpace(read(t, apiFile)), "\n"))
	gone := missingFrom(exported, listed)
	if *rewriteAPI {
		listed = slices.Compact(slices.Sorted(slices.Values(append(missingFrom(gone, listed), shown...))))
		check(t, os.WriteFile(apiFile, []byte(strings.Join(listed, "\n")+"\n"), 0o644))
		return
	}
	for _, name := range missingFrom(listed, shown) {
		t.Errorf("new: %s. If users are meant to rely on it, run this test with -rewrite-api.", name)
	}
	for _, name := range gone {
		t.Errorf("gone: %s. If a release has shown it, give the upgrade step in the changelog. Then run this test with -rewrite-api.",
			name)
	}
}

// userAPI returns the sorted names of the packages that are meant for import, as "PACKAGE NAME",
// and those of them that users are shown. The members of an alias count under the alias. Shown are
// all declarations of package flotilla, and any other name that is a word of shownWords. Going by
// words keeps too many names rather than too few.
func userAPI(t *testing.T) (exported, shown []string) {
	namesOf := map[string][]string{}
	for _, f := range sources(t) {
		if !f.isTest() {
			namesOf[importPathOf(f.pkg())] = append(namesOf[importPathOf(f.pkg())], exportedNames(f.ast)...)
		}
	}
	words := shownWords(t)
	add := func(pkg, name string, isShown bool) {
		exported = append(exported, pkg+" "+name)
		if isShown || words[name[strings.LastIndex(name, ".")+1:]] {
			shown = append(shown, pkg+" "+name)
		}
	}

	packages := packagesForImport(t)
	for _, f := range sources(t) {
		pkg := importPathOf(f.pkg())
		if f.isTest() || !slices.Contains(packages, pkg) {
			continue
		}
		for _, name := range exportedNames(f.ast) {
			add(pkg, name, pkg == "flotilla")
		}
		for alias, target := range aliases(f.ast) {
			for _, name := range namesOf[target.pkg] {
				if member, found := strings.CutPrefix(name, target.name+"."); found {
					add(pkg, alias+"."+member, false)
				}
			}
		}
	}
	slices.Sort(exported)
	slices.Sort(shown)
	return exported, slices.Compact(shown) // files for different systems repeat names
}

func importPathOf(folder string) string { return path.Join("flotilla", folder) }

// packagesForImport returns the import paths in the first table of library.md.
func packagesForImport(t *testing.T) (packages []string) {
	_, table, _ := strings.Cut(read(t, "docs/reference/library.md"), "| package | purpose |\n")
	table, _, _ = strings.Cut(table, "\n\n")
	for row := range strings.Lines(table) {
		for _, name := range codeSpan.FindAllString(strings.Split(row, "|")[1], -1) {
			packages = append(packages, importPathOf(strings.TrimPrefix(strings.Trim(name, "`"), "flotilla")))
		}
	}
	if !slices.Contains(packages, "flotilla") {
		t.Fatalf("library.md lists the packages %q", packages)
	}
	return packages
}

var (
	codeSpan     = regexp.MustCompile("(?s:```go\n.*?```)|`[^`\n]+`")
	exportedWord = regexp.MustCompile(`\b[A-Z]\w*`)
)

// shownWords returns the capitalized words in the code of the users' manual, in the examples, and
// in the documentation of package flotilla.
func shownWords(t *testing.T) map[string]bool {
	var texts []string
	for _, file := range filesOfModule(t) {
		isManual := file == "README.md" || strings.HasPrefix(file, "docs/")
		if isManual && path.Ext(file) == ".md" {
			texts = append(texts, codeSpan.FindAllString(read(t, file), -1)...)
		}
	}
	for _, f := range sources(t) {
		isExample := strings.HasPrefix(f.path, "examples/") || f.isTest() && strings.HasPrefix(path.Base(f.path), "example")
		isRoot := f.pkg() == "." && !f.isTest()
		ast.Inspect(f.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Ident:
				if isExample {
					texts = append(texts, n.Name)
				}
			case *ast.FuncDecl:
				return isExample || isRoot && n.Name.IsExported()
			case *ast.CommentGroup:
				if isRoot {
					texts = append(texts, n.Text())
				}
			}
			return true
		})
	}

	words := map[string]bool{}
	for _, word := range exportedWord.FindAllString(strings.Join(texts, " "), -1) {
		words[word] = true
	}
	return words
}

// qualifiedName is a name in the package with the import path pkg.
type qualifiedName struct{ pkg, name string }

// aliases returns the exported aliases that a file declares for the types of other packages.
func aliases(f *ast.File) map[string]qualifiedName {
	imported := map[string]string{}
	for _, spec := range f.Imports {
		pkg := strings.Trim(spec.Path.Value, `"`)
		imported[path.Base(pkg)] = pkg
	}
	found := map[string]qualifiedName{}
	for n := range ast.Preorder(f) {
		if spec, ok := n.(*ast.TypeSpec); ok && spec.Assign.IsValid() && spec.Name.IsExported() {
			if target, ok := spec.Type.(*ast.SelectorExpr); ok {
				found[spec.Name.Name] = qualifiedName{imported[typeName(target.X).Name], target.Sel.Name}
			}
		}
	}
	return found
}

// missingFrom returns the names that sorted lacks.
func missingFrom(sorted, names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, found := slices.BinarySearch(sorted, name)
		return found
	})
}

// exportedNames returns the exported declarations of a file. Methods and fields are named as
// Type.Name. It leaves out the functions and types that are marked with notForUsers.
func exportedNames(f *ast.File) (names []string) {
	add := func(prefix string, ids ...*ast.Ident) {
		for _, id := range ids {
			if id.IsExported() {
				names = append(names, prefix+id.Name)
			}
		}
	}
	isMarked := func(doc *ast.CommentGroup) bool {
		return strings.Contains(strings.ReplaceAll(doc.Text(), "\n", " "), notForUsers)
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GenDecl:
			return n.Tok != token.TYPE || !isMarked(n.Doc)
		case *ast.FuncDecl:
			if isMarked(n.Doc) {
				break
			} else if n.Recv == nil {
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
