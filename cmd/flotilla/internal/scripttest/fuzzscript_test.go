//go:build e2e

package scripttest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestFuzzScript: scripts/fuzz.sh fails with all of go's output when a target fails, and never
// tries it again. A number of inputs comes on top of the seeds.
func TestFuzzScript(t *testing.T) {
	const (
		over    = "--- FAIL: FuzzX (2.05s)\n    context deadline exceeded\nFAIL\nexit status 1"
		finding = "--- FAIL: FuzzX (0.05s)\n    --- FAIL: FuzzX (0.00s)\n        x_test.go:9: context deadline exceeded\n    Failing input written to testdata/fuzz/FuzzX/771e"
		broken  = "x_test.go:1:1: expected 'package'"
	)
	for name, c := range map[string]struct {
		fuzztime string
		output   string // by a run that fails
		runs     string // the -fuzztime of each
	}{
		"passes":         {"1s", "", "1s"},
		"by number":      {"100x", "", "1x 107x"},
		"time is over":   {"1s", over, "1s"},
		"finding":        {"1s", finding, "1s"},
		"failing seed":   {"100x", finding, "1x"},
		"does not build": {"1s", broken, ""},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			write(t, filepath.Join(dir, "said"), c.output, 0o600)
			write(t, filepath.Join(dir, "calls"), "", 0o600)
			// As go it links a copy of itself. As that copy it prints the case's text, and fails if
			// there is any.
			write(t, filepath.Join(dir, "go"), `#!/bin/sh
if [ "$1 $2 $3" = "test -c -o" ]; then
	mkdir "$RUNS/linked" || echo "go ran once too often"
	! grep "expected 'package'" "$RUNS/said" && cp "$0" "$4/boltfile.test"
	exit
fi
[ -f file_test.go ] || { echo "not in the package's directory"; exit 1; }
echo "${4#-test.fuzztime=}" >>"$RUNS/calls"
echo "fuzz: elapsed: 0s, gathering baseline coverage: 0/7 completed"
! grep . "$RUNS/said"
`, 0o700)
			cmd := exec.Command("../../../../scripts/fuzz.sh", "raft/logstore/boltfile")
			cmd.Env = append(
				cmd.Environ(),
				"FUZZTIME="+c.fuzztime,
				"RUNS="+dir,
				"PATH="+dir+string(os.PathListSeparator)+os.Getenv("PATH"),
			)
			out, err := cmd.CombinedOutput()
			if (err == nil) != (c.output == "") ||
				!strings.Contains(string(out), c.output) ||
				strings.Contains(string(out), "once too often") {
				t.Errorf("%v, after go said %q:\n%s", err, c.output, out)
			}

			calls, err := os.ReadFile(filepath.Join(dir, "calls"))
			if got := strings.Join(strings.Fields(string(calls)), " "); err != nil || got != c.runs {
				t.Errorf("the target ran for %q (%v), want %q", got, err, c.runs)
			}
		})
	}
}

func write(t *testing.T, path, text string, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
}
