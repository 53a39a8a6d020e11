// Command entered names a test for each function that a chaos run has never entered. Start it with scripts/entered.sh.
//
// It builds the tests of a package once, and runs each in a process of its own until no function is left for them. It adds the names to
// the list's file after each test, so a second call looks only for the rest. Programs that a test builds are not counted.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"flotilla/integration/chaos/cover"
)

// users are the packages whose tests are tried for what a function's own package leaves.
var users = []string{"mvcc", "salvage", "server/keyspaces", "server/etcd", "server", "cmd/flotilla", "integration/library"}

const (
	none = "none"
	// testsAtOnce is more than one, because many tests mostly wait.
	testsAtOnce = 3
)

// search is the list of functions, and the tests that were tried for it.
type search struct {
	file, scratch string
	tried         map[string]bool

	mu    sync.Mutex
	tests map[string]string // by function
}

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: scripts/entered.sh never-entered.txt [PACKAGE...]")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "entered:", err)
		os.Exit(1)
	}
}

func run(file string, packages []string) error {
	list, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	s := &search{file: file, tried: map[string]bool{}, tests: map[string]string{}}
	if s.scratch, err = os.MkdirTemp("", "entered-"); err != nil {
		return err
	}
	defer os.RemoveAll(s.scratch)
	homes := map[string]bool{}
	for line := range strings.Lines(string(list)) {
		if function, test, _ := strings.Cut(strings.TrimSpace(line), "\t"); function != "" {
			s.tests[function], homes[path.Dir(function)] = cmp.Or(test, none), true
		}
	}
	if len(packages) == 0 {
		for _, home := range slices.Sorted(maps.Keys(homes)) {
			if err := s.tryPackage(home, home+"/"); err != nil {
				return err
			}
		}
		packages = users
	}
	for _, pkg := range packages {
		if err := s.tryPackage(path.Clean(pkg), ""); err != nil {
			return err
		}
	}
	fmt.Print(s)
	return nil
}

// String returns the list as its file has it.
func (s *search) String() string {
	var b strings.Builder
	for _, function := range slices.Sorted(maps.Keys(s.tests)) {
		fmt.Fprintf(&b, "%s\t%s\n", function, s.tests[function])
	}
	return b.String()
}

// left counts the functions with the prefix that have no test yet.
func (s *search) left(prefix string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for function, test := range s.tests {
		if test == none && strings.HasPrefix(function, prefix) {
			n++
		}
	}
	return n
}

// tryPackage runs tests of pkg while a function with the prefix has none.
func (s *search) tryPackage(pkg, prefix string) error {
	if s.left(prefix) == 0 {
		return nil
	}
	fmt.Fprintf(os.Stderr, "%d functions have no test yet; trying %s\n", s.left(""), pkg)
	program := filepath.Join(s.scratch, strings.ReplaceAll(pkg, "/", "-")+".test")
	args := slices.Concat([]string{"test", "-c", "-vet=off", "-ldflags=-s", "-o", program}, cover.BuildFlags(), []string{"./" + pkg})
	if out, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("build the tests of %s: %w: %s", pkg, err, out)
	}
	list := exec.Command(program, "-test.list=^(Test|Fuzz|Example)")
	list.Dir = pkg
	names, err := list.Output()
	if err != nil && !errors.Is(err, os.ErrNotExist) { // a package without tests gives no program
		return fmt.Errorf("list the tests of %s: %w", pkg, err)
	}
	var running errgroup.Group
	running.SetLimit(testsAtOnce)
	for test := range strings.FieldsSeq(string(names)) {
		if !s.tried[pkg+" "+test] && s.left(prefix) > 0 {
			s.tried[pkg+" "+test] = true
			running.Go(func() error { return s.tryTest(program, pkg, test) })
		}
	}
	return running.Wait()
}

// tryTest credits a test with the functions that it enters, if it passes.
func (s *search) tryTest(program, pkg, test string) error {
	dir, err := os.MkdirTemp(s.scratch, "")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	cmd := exec.Command(program, "-test.run=^"+test+"$", "-test.timeout=2m", "-test.gocoverdir="+dir)
	cmd.Dir = pkg
	if err := cmd.Run(); err != nil {
		fmt.Fprintf(os.Stderr, "%s %s does not count: %v\n", pkg, test, err)
		return nil
	}
	entered, err := cover.Read(context.Background(), dir)
	s.mu.Lock()
	defer s.mu.Unlock()
	for function, was := range entered {
		if was && s.tests[function] == none {
			s.tests[function] = pkg + " " + test
		}
	}
	return errors.Join(err, os.WriteFile(s.file, []byte(s.String()), 0o644))
}
