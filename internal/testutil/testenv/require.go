package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

// strictVariable is set by the gate (.ci/run), whose machine provides all that the tests need.
const strictVariable = "TESTENV_STRICT"

// Require ends the test unless the machine has what it needs. For a user the test is skipped with
// the reason. In the gate it fails, so that no check drops out unnoticed. No other code may skip
// a test.
//
// Require only what the machine provides. An error of the code under test must fail the test.
func Require(t testing.TB, have bool, format string, args ...any) {
	t.Helper()
	if have {
		return
	}
	reason := "this test needs " + fmt.Sprintf(format, args...)
	if os.Getenv(strictVariable) != "" {
		t.Fatal(reason)
	}
	t.Skip(reason)
}

// RequireProgram returns the path of a program that the test needs.
func RequireProgram(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	Require(t, err == nil, "%s: %v", name, err)
	return path
}

// Strace runs the calling top-level test again in a child process under strace with the given
// options, and returns the trace. The child also gets the variables env, by which it knows its
// role. Strace first checks that processes may be traced here, so a failure of the child is the
// child's own.
func Strace(t testing.TB, env []string, options ...string) []byte {
	t.Helper()
	strace := RequireProgram(t, "strace")
	out, err := exec.Command(strace, "-f", "-o", os.DevNull, "true").CombinedOutput()
	Require(t, err == nil, "the right to trace processes: %v: %s", err, out)
	trace := filepath.Join(t.TempDir(), "trace")
	child := []string{os.Args[0], "-test.run=^" + t.Name() + "$"}
	cmd := exec.Command(strace, slices.Concat([]string{"-f", "-o", trace}, options, child)...)
	cmd.Env = append(os.Environ(), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("the traced child: %v\n%s", err, out)
	}
	calls, err := os.ReadFile(trace)
	Must(t, err)
	return calls
}
