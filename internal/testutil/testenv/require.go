package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"testing"
)

// strictVariable is set by the gate, which provides all that the tests need.
const strictVariable = "TESTENV_STRICT"

// Require ends the test unless the machine has what it needs. For a user the test is skipped with the reason. In the gate it fails,
// so that no check drops out unnoticed. No other code may skip a test.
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

// RequireStrace returns the path of strace, after checking that it may trace a process here. So if a traced child fails, the fault is
// the child's.
func RequireStrace(t testing.TB) string {
	t.Helper()
	strace := RequireProgram(t, "strace")
	out, err := exec.Command(strace, "-f", "-o", os.DevNull, "true").CombinedOutput()
	Require(t, err == nil, "the right to trace processes: %v: %s", err, out)
	return strace
}
