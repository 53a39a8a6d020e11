package rig

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// Program is a program that is built when it is first needed.
type Program struct {
	Name string
	// Path returns the executable: $NAME_BIN if that is set, as in FLOTILLA_BIN, else one in Go's build cache.
	Path func() (string, error)
}

// The programs. Flotilla is built in the root module, with the versions that it ships with.
var (
	Flotilla = program("flotilla", flotillaWith())
	Etcd     = program("etcd", tool("go.etcd.io/etcd/server/v3"))
	Etcdctl  = program("etcdctl", tool("go.etcd.io/etcd/etcdctl/v3"))
	Etcdutl  = program("etcdutl", tool("go.etcd.io/etcd/etcdutl/v3"))

	// Crashpoints is flotilla with the crash points that Member.CrashAt arms.
	Crashpoints = program("crashpoints", flotillaWith("-tags=crashpoints"))
	// DebianEtcd is the etcd that scripts/programs.sh has unpacked, or else the installed one. Debian 12 has version 3.4.
	DebianEtcd = program("debian_etcd", findDebianEtcd)
)

func program(name string, build func() (string, error)) *Program {
	return &Program{Name: name, Path: sync.OnceValues(func() (string, error) {
		if path := os.Getenv(strings.ToUpper(name) + "_BIN"); path != "" {
			return filepath.Abs(path)
		}
		return build()
	})}
}

// tool avoids go tool, which ignores -trimpath in GOFLAGS and so would compile every dependency a second time.
func tool(pkg string) func() (string, error) {
	return func() (string, error) { return cached("run", "-exec", "echo", pkg) }
}

func flotillaWith(flags ...string) func() (string, error) {
	return func() (string, error) {
		root, err := Output(exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "flotilla"))
		if err != nil {
			return "", err
		}
		return cached(slices.Concat([]string{"run", "-C", strings.TrimSpace(root)}, flags, []string{"-exec", "echo", "./cmd/flotilla"})...)
	}
}

func findDebianEtcd() (string, error) {
	const installed = "/usr/bin/etcd"
	unpacked := filepath.Join(cmp.Or(os.Getenv("FLOTILLA_PROGRAMS"), "/var/cache/flotilla-programs"), "root", installed)
	if path, err := exec.LookPath(unpacked); err == nil {
		return path, nil
	}
	return exec.LookPath(installed)
}

// cached runs a go command that prints the path of an executable. The run that links it may name a temporary file.
func cached(args ...string) (path string, err error) {
	for range 2 {
		if path, err = Output(exec.Command("go", args...)); err != nil {
			return "", err
		}
		path = strings.TrimSpace(path)
		if _, err = os.Stat(path); err == nil {
			break
		}
	}
	return path, err
}

// Command prepares a run of the program. If the build failed, starting the command says so.
func (p *Program) Command(ctx context.Context, args ...string) *exec.Cmd {
	path, err := p.Path()
	cmd := exec.CommandContext(ctx, path, args...)
	if err != nil {
		cmd.Err = err
	}
	return cmd
}

// Run runs the program to its end and returns its standard output.
func (p *Program) Run(ctx context.Context, args ...string) (string, error) {
	return Output(p.Command(ctx, args...))
}

// Output runs cmd and returns its standard output. An error includes the standard error.
func Output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", cmd, err, &stderr)
	}
	return string(out), err
}
