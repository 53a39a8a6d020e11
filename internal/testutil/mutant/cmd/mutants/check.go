package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"flotilla/internal/testutil/mutant"
	"flotilla/internal/testutil/mutant/active"
)

// check is one way to detect a mutant: a binary to build, and its arguments. A mutant is a fault
// that is planted in the code on purpose, to show that the tests notice it. The binary contains the
// mutants, and an environment variable activates one of them. A check that fails with a mutant
// active has found, or "killed", that mutant.
//
// There are three kinds of checks:
//
//   - The one test that a mutant names as its Killer (namedTestCheck).
//   - All tests of a package (wholePackage).
//   - A general search that was not written for any single fault, such as a simulation
//     (searchCheck).
type check struct {
	// name identifies the check in the report.
	name string
	// source is the package to build, relative to the module's root. The suffix ".test" selects
	// its tests.
	source string
	args   []string
	// passed matches a line that a successful run must print. If that line is missing, the run has
	// tested nothing, for example because the test was renamed or skipped.
	passed *regexp.Regexp
	// randomized says that the check tries many random cases and may simply be slow. A timeout then
	// does not count as finding the mutant.
	randomized bool
	// timeout, if not 0, replaces the constant of that name.
	timeout time.Duration
}

// timeout is the longest that a check may take. A mutant that makes a named test hang counts as
// found. A randomized check that times out proves nothing.
const timeout = 5 * time.Minute

// limitMemoryScript is a shell script that runs its arguments as a command, with at most 2 GiB of
// address space.
const limitMemoryScript = `ulimit -v 2097152; exec "$0" "$@"`

// namedTestCheck returns the check for a Mutant.Killer, which is a package and a test with a space
// between them.
func namedTestCheck(s string) (check, error) {
	pkg, test, ok := strings.Cut(s, " ")
	if !ok {
		return check{}, fmt.Errorf("killer %q is not: package, blank, test", s)
	}
	var pattern []string
	for part := range strings.SplitSeq(test, "/") {
		pattern = append(pattern, "^"+regexp.QuoteMeta(part)+"$")
	}
	return check{
		name: s, source: pkg + ".test",
		args:   []string{"-test.v", "-test.run", strings.Join(pattern, "/")},
		passed: regexp.MustCompile(`(?m)^ *--- PASS: ` + regexp.QuoteMeta(test) + ` `),
	}, nil
}

// wholePackage returns the check that runs all short tests of a package.
func wholePackage(pkg string) check {
	return check{
		name:   pkg,
		source: pkg + ".test",
		args:   []string{"-test.short"},
		passed: regexp.MustCompile(`(?m)^PASS$`),
	}
}

// searchCheck returns the check for the general search p. That is a replay of the Raft core's
// scripted tests (transcripts), random schedules under the same checkers, a comparison of the core
// with etcd's raft, an exploration of all states, or a simulation of whole hosts. The arguments
// limit how long it may search.
func searchCheck(p mutant.Proof) check {
	const sim = "integration/hostsim/cmd/sim"
	switch p {
	case mutant.ByTranscripts:
		return check{
			name:   "transcripts",
			source: "raft.test",
			args:   []string{"-test.run", "^TestTranscripts$"},
			passed: regexp.MustCompile(`(?m)^PASS$`),
		}
	case mutant.BySchedules:
		return check{
			name:       "schedules",
			source:     "raft/rafttest/script.test",
			args:       []string{"-test.run", "^TestRandomSchedules$", "-schedules", "1000", "-shrink=false"},
			passed:     regexp.MustCompile(`(?m)^PASS$`),
			randomized: true,
		}
	case mutant.ByComparison:
		return check{
			name:       "comparison",
			source:     "raft/rafttest/diff",
			args:       []string{"-schedules", "10000", "-seed", "1"},
			passed:     regexp.MustCompile(`10000 schedules`),
			randomized: true,
		}
	case mutant.ByStates:
		return check{
			name:       "states",
			source:     "raft.test",
			args:       []string{"-test.v", "-test.run", "^TestEveryStateOfARebuiltReplica$"},
			passed:     regexp.MustCompile(`(?m)^--- PASS: TestEveryStateOfARebuiltReplica `),
			randomized: true,
		}
	default:
		return check{
			name:       "hosts",
			source:     sim,
			args:       []string{"-seeds", "100"},
			passed:     regexp.MustCompile(`100 of 100 seeds`),
			randomized: true,
			// The seeds take three minutes of CPU time, and the gate runs other steps beside them.
			timeout: 30 * time.Minute,
		}
	}
}

// outcome is the result of a check for a mutant.
type outcome struct {
	Killed bool `json:"found"`
	// How describes the first failure.
	How     string  `json:"how,omitempty"`
	Seconds float64 `json:"seconds"`
	// output is the check's whole output.
	output string
}

// run runs c with mutant n active, or with none if n is "".
func (rn *runner) run(c check, n mutant.Name) (outcome, error) {
	dir, err := os.MkdirTemp(rn.scratch, "run-")
	if err != nil {
		return outcome{}, err
	}
	defer os.RemoveAll(dir)

	timeout := cmp.Or(c.timeout, timeout)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, rn.binary(c.source), c.args...)
	if c.randomized { // a mutant may make a Raft core allocate without end
		cmd = exec.CommandContext(ctx, "sh",
			append([]string{"-c", limitMemoryScript, rn.binary(c.source)}, c.args...)...)
	}

	cmd.Dir = rn.directory(c.source)
	cmd.Env = append(os.Environ(), active.Variable+"="+string(n), "TMPDIR="+dir)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.WaitDelay = time.Second
	began := time.Now()
	err = cmd.Run()
	o := outcome{Seconds: time.Since(began).Seconds(), output: out.String()}
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil && c.randomized:
		o.How = fmt.Sprintf("no end within %v", timeout)
	case ctx.Err() != nil:
		o.Killed, o.How = true, fmt.Sprintf("no end within %v", timeout)
	case errors.As(err, &exit):
		o.Killed, o.How = true, firstFailure(o.output)
	case err != nil:
		return o, fmt.Errorf("run %s: %w", c.name, err)
	case !c.passed.MatchString(o.output):
		return o, fmt.Errorf("%s ran and judged nothing: renamed, or skipped here?\n%s", c.name, o.output)
	}
	return o, nil
}

// failure matches the lines by which a test, a simulation or the runtime reports a failure.
var failure = regexp.MustCompile(`(?m)^(?:panic: .*| *--- FAIL: \S+|FAIL seed \d+: .*|seed \d+.*|fatal error: .*)$|^ *\S+_test\.go:\d+: .*$`)

// firstFailure returns the first line of output that reports a failure, or else the very
// first line.
func firstFailure(output string) string {
	line := failure.FindString(output)
	if line == "" {
		line, _, _ = strings.Cut(output, "\n")
	}
	return strings.TrimSpace(line)
}

// binary returns the path of the binary that is built from source.
func (rn *runner) binary(source string) string {
	return filepath.Join(rn.scratch, strings.ReplaceAll(source, "/", "-"))
}

// directory returns the directory in which source's tests must run.
func (rn *runner) directory(source string) string {
	return filepath.Join(rn.root, filepath.FromSlash(strings.TrimSuffix(source, ".test")))
}
