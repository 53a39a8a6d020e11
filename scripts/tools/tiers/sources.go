package main

import (
	"go/build"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// test is a test or a fuzz target in the sources. root is the repository's root, dir the test's
// folder below it, and name the function's name. mainModule says that the test belongs to the
// module at the root, and not to a nested one.
type test struct {
	root, dir, file, name string
	mainModule            bool
}

// pkg returns the import path. Every module of the repository is named after its folder.
func (t test) pkg() string { return path.Join("flotilla", t.dir) }

// builtWith reports whether go test compiles the test on this system, given these build tags.
func (t test) builtWith(tags ...string) bool {
	context := build.Default
	context.BuildTags = tags
	match, err := context.MatchFile(filepath.Join(t.root, t.dir), t.file)
	return match && err == nil
}

// inTiers reports whether the test is compiled in a run of the given tiers. A tier is the set of
// tests that one build tag selects. It is enough if the test is compiled either in a plain run, or
// in one with the race detector, which adds the tags race and invariants.
func (t test) inTiers(tags ...string) bool {
	return t.builtWith(tags...) || t.builtWith(slices.Concat(tags, []string{"race", "invariants"})...)
}

var testFunction = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w*)\(\w+ \*testing\.[TF]\)`)

// findTests returns the tests of all modules below root.
func findTests(root string) (tests []test, err error) {
	files := os.DirFS(root)
	var nested []string // the folders of the other modules
	err = fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
			return err
		case entry.IsDir() && (entry.Name() == "testdata" || strings.HasPrefix(entry.Name(), ".")):
			return fs.SkipDir
		case entry.IsDir():
			if _, err := fs.Stat(files, name+"/go.mod"); err == nil {
				nested = append(nested, name+"/")
			}
		case strings.HasSuffix(name, "_test.go"):
			source, err := fs.ReadFile(files, name)
			main := !slices.ContainsFunc(nested, func(module string) bool {
				return strings.HasPrefix(name, module)
			})
			for _, match := range testFunction.FindAllSubmatch(source, -1) {
				tests = append(tests, test{root, path.Dir(name), path.Base(name), string(match[1]), main})
			}
			return err
		}
		return nil
	})
	return tests, err
}
