package clock

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

//go:embed runtime.go.txt
var runtimeAddition string

// patches are the changes to the source of Go's runtime that let a test shift a program's clocks.
// They insert calls of functions that are defined in runtimeAddition, the text of a new file of
// package runtime:
//   - chaosAttach runs at the start, and maps the file through which the test controls the clock.
//   - chaosNanotime and chaosNow take the place of the monotonic clock and the wall clock.
//   - chaosSleep adjusts how long the runtime sleeps until the next timer.
//
// The text old must occur exactly once in its file. So a release of Go that has changed such a text
// causes an error, and not a clock that is half patched.
var patches = []struct{ file, old, new string }{
	{"proc.go", "\tgoenvs()\n", "\tgoenvs()\n\tchaosAttach()\n"},
	{"time_nofake.go", "\treturn nanotime1()\n", "\treturn chaosNanotime()\n"},
	{"time.go", "\treturn time_now()\n", "\treturn chaosNow()\n"},
	{"netpoll_epoll.go", "\tvar waitms int32\n", "\tdelay = chaosSleep(delay)\n\tvar waitms int32\n"},
}

// Overlay writes patched copies of a few files of the Go runtime into dir. It returns the flag
// -overlay=FILE, which makes "go build" compile the copies instead of the originals. The first such
// build recompiles every package. Later builds use the build cache, even with another dir.
func Overlay(ctx context.Context, dir string) (flag string, err error) {
	out, err := exec.CommandContext(ctx, "go", "env", "-json", "GOROOT", "GOMODCACHE", "GOVERSION").Output()
	var env struct{ GOROOT, GOMODCACHE, GOVERSION string }
	if err == nil {
		err = json.Unmarshal(out, &env)
	}
	if err != nil {
		return "", fmt.Errorf("ask the program go for its runtime: %w", err)
	}
	if env.GOMODCACHE != "" && strings.HasPrefix(env.GOROOT, env.GOMODCACHE+string(filepath.Separator)) {
		return "", fmt.Errorf("go allows no overlay on a toolchain that it has downloaded; install %s itself",
			env.GOVERSION)
	}

	flag, err = writeOverlay(filepath.Join(env.GOROOT, "src", "runtime"), dir)
	if err != nil {
		return "", fmt.Errorf("patch the clocks of %s: %w", env.GOVERSION, err)
	}
	return flag, nil
}

// writeOverlay does the work of Overlay. runtimeDir is the source directory of package runtime.
func writeOverlay(runtimeDir, dir string) (flag string, err error) {
	files := map[string]string{"chaosclock.go": runtimeAddition}
	for _, p := range patches {
		source, err := os.ReadFile(filepath.Join(runtimeDir, p.file))
		if err != nil {
			return "", err
		}
		if n := strings.Count(string(source), p.old); n != 1 {
			return "", fmt.Errorf("runtime/%s has %q %d times instead of once", p.file, p.old, n)
		}
		files[p.file] = strings.Replace(string(source), p.old, p.new, 1)
	}

	dir, err = filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}

	replace := map[string]string{}
	for name, text := range files {
		// If dir is inside a module, go would treat files that end in .go as a package of that
		// module. The suffix .txt prevents that.
		patched := filepath.Join(dir, name+".txt")
		if err := os.WriteFile(patched, []byte(text), 0o644); err != nil {
			return "", err
		}
		replace[filepath.Join(runtimeDir, name)] = patched
	}

	index, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return "-overlay=" + path, os.WriteFile(path, index, 0o644)
}
