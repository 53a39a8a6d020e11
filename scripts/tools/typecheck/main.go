// Command typecheck checks the types of the packages that `go list -deps -json` describes on stdin,
// for the GOARCH in its argument. Unlike go build and go vet it compiles no dependency and reads
// only their declarations, so it is fast without a build cache.
package main

import (
	"encoding/json"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"os"
	"path/filepath"
)

// listedPackage is a package as go list prints it. go list prints a package's dependencies first,
// so they have been checked by the time that Import is asked for them.
type listedPackage struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	DepOnly         bool

	// checked has the packages checked so far, by import path. All listedPackages share it.
	checked map[string]*types.Package
}

// Import implements types.Importer.
func (p *listedPackage) Import(path string) (*types.Package, error) {
	if path == "unsafe" {
		return types.Unsafe, nil
	}
	if vendored, ok := p.ImportMap[path]; ok {
		path = vendored
	}
	return p.checked[path], nil
}

// check parses and type-checks p for the GOARCH arch, adds it to p.checked, and returns all its
// type errors. It skips the function bodies of a package that is only a dependency.
func (p *listedPackage) check(positions *token.FileSet, arch string) error {
	var files []*ast.File
	for _, name := range p.GoFiles {
		f, err := parser.ParseFile(positions, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files = append(files, f)
	}
	var faults []error
	config := types.Config{
		Importer: p, Sizes: types.SizesFor("gc", arch), IgnoreFuncBodies: p.DepOnly,
		Error: func(err error) { faults = append(faults, err) },
	}
	// Check returns only the first error, and faults has them all.
	p.checked[p.ImportPath], _ = config.Check(p.ImportPath, positions, files, nil)
	return errors.Join(faults...)
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: go list -deps -json PACKAGES | typecheck GOARCH")
	}

	positions := token.NewFileSet()
	checked := map[string]*types.Package{}
	var faults error
	for in := json.NewDecoder(os.Stdin); in.More(); {
		p := listedPackage{checked: checked}
		if err := in.Decode(&p); err != nil {
			log.Fatal(err)
		}
		faults = errors.Join(faults, p.check(positions, os.Args[1]))
	}
	if faults != nil {
		log.Fatal(faults)
	}
}
