package upstream

import (
	"os/exec"
	"strings"
	"testing"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/testenv"
)

// Output runs a program and returns its output without surrounding space. It ends t if the program
// fails.
func Output(t testing.TB, program string, args ...string) string {
	t.Helper()
	out, err := testbed.Output(exec.CommandContext(t.Context(), program, args...))
	testenv.Must(t, err)
	return strings.TrimSpace(out)
}
