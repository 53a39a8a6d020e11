package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"flotilla/internal/testutil/testenv"
)

// Program is an executable that tests run. It is built when it is first needed.
type Program struct {
	Name string
	// Path returns the path of the executable. An environment variable can supply it: for the Name
	// "flotilla", that is FLOTILLA_BIN. If the variable is not set, the first call builds the
	// program.
	Path func() (string, error)
}

// These are the variants of the flotilla program. They are built in the root module, and so with
// the dependencies that flotilla ships with.
var (
	Flotilla = NewProgram("flotilla", func() (string, error) { return buildFlotilla("") })
	// Crashpoints is flotilla with crash points, which are places in the code at which a test can
	// make the process kill itself (Node.CrashAt).
	Crashpoints = NewProgram("crashpoints", func() (string, error) {
		return buildFlotilla("crashpoints")
	})
)

// NewProgram returns a program that calls build at most once.
func NewProgram(name string, build func() (string, error)) *Program {
	return &Program{Name: name, Path: sync.OnceValues(func() (string, error) {
		if path := os.Getenv(strings.ToUpper(name) + "_BIN"); path != "" {
			return filepath.Abs(path)
		}
		return build()
	})}
}

// buildFlotilla builds the flotilla program with a build tag, which may be empty, and returns
// its path.
func buildFlotilla(tag string) (string, error) {
	module, err := Output(exec.Command("go", "list", "-m", "-f", "{{.Main}} {{.Dir}}", "flotilla"))
	if err != nil {
		return "", err
	}
	isMain, root, _ := strings.Cut(strings.TrimSpace(module), " ")
	// go test reuses a cached result until a file changes that the test has opened or looked at. So
	// call Stat on the program's sources, to make a change to them run the test again. isMain says
	// that the root module is one of go's main modules, and not a dependency.
	if isMain == "true" {
		sources, err := testenv.Sources(testenv.ProgramPackage, tag)
		if err != nil {
			return "", err
		}
		for _, path := range sources {
			_, _ = os.Stat(path)
		}
	}
	return Build(testenv.ProgramPackage, "-C", root, "-tags="+tag)
}

// Build links a main package into Go's build cache, where later runs find it, and returns the
// executable. It avoids go tool, which ignores -trimpath in GOFLAGS and so would compile every
// dependency a second time.
func Build(pkg string, flags ...string) (path string, err error) {
	// With -exec, go run hands the executable to this command, which prints its path and does not
	// run it.
	const printPath = `/bin/sh -c 'echo "$0"'`
	// The run that links may name a temporary file, which is gone afterwards. A second run names
	// the file in the cache.
	for range 2 {
		args := slices.Concat([]string{"run"}, flags, []string{"-exec", printPath, pkg})
		path, err = Output(exec.Command("go", args...))
		if err != nil {
			return "", err
		}
		path = strings.TrimSpace(path)
		_, err = os.Stat(path)
		if err == nil {
			break
		}
	}
	return path, err
}

// Command returns a command that runs the program. If the build failed, starting the command
// returns the build's error.
func (p *Program) Command(ctx context.Context, args ...string) *exec.Cmd {
	path, err := p.Path()
	cmd := Command(ctx, path, args...)
	if err != nil {
		cmd.Err = err
	}
	return cmd
}

// Run runs the program to its end and returns its standard output.
func (p *Program) Run(ctx context.Context, args ...string) (string, error) {
	return Output(p.Command(ctx, args...))
}

// Command returns a command whose process ends when the calling process does. Its environment lacks
// the user's settings for flotilla and etcd, which could point a node or a command at a real
// cluster.
func Command(ctx context.Context, bin string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, bin, args...)
	cmd.SysProcAttr = EndWithParent()
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "FLOTILLA_") ||
			strings.HasPrefix(v, "ETCD_") ||
			strings.HasPrefix(v, "NOTIFY_SOCKET=")
	})
	return cmd
}

// Output runs cmd and returns its standard output. An error includes the standard error.
func Output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf(
			"%s %s: %w: %s",
			filepath.Base(cmd.Path),
			strings.Join(cmd.Args[1:], " "),
			err,
			strings.TrimSpace(stderr.String()),
		)
	}
	return string(out), err
}

// ExitCode returns the code with which a command ended: 0 for no error, and -1 if it was not run to
// its end.
func ExitCode(err error) int {
	if failed, ok := errors.AsType[*exec.ExitError](err); ok {
		return failed.ExitCode()
	}
	if err != nil {
		return -1
	}
	return 0
}
