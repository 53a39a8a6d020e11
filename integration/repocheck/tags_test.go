package repocheck_test

import (
	"go/build"
	"path"
	"strings"
	"testing"
)

// go test ./... reports "no test files" for a package whose tests all need a build tag, and so
// passes however broken that package is. Only the searches and whole clusters in integration/ may
// be left out in that way.
func TestEveryTestedPackageHasATestWithoutATag(t *testing.T) {
	hasPlainTest := map[string]bool{}
	for _, f := range sources(t) {
		if !f.isTest() || strings.HasPrefix(f.path, "integration/") {
			continue
		}
		plain, err := build.Default.MatchFile(f.pkg(), path.Base(f.path))
		check(t, err)
		hasPlainTest[f.pkg()] = hasPlainTest[f.pkg()] || plain && testDeclaration.MatchString(read(t, f.path))
	}
	for pkg, has := range hasPlainTest {
		if !has {
			t.Errorf("go test ./... runs no test of %s: take the tag off those that prove its main promise", pkg)
		}
	}
}
