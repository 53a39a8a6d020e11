// Package leak finds the goroutines and open files that a part of a test leaves behind.
//
//	before := leak.Running()
//	... start and stop ...
//	before.Check(t, 5*time.Second)
package leak

import (
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// exitTimeout bounds the wait for a goroutine that only has to return. It is ample even on a loaded
// machine.
const exitTimeout = time.Minute

// unblocked matches the stack of a goroutine that waits for nothing but a processor.
var unblocked = regexp.MustCompile(`^[^[]*\[(running|runnable|preempted|copystack|dead)[],]`)

// Goroutines is the set of goroutines at one moment.
type Goroutines struct {
	ignore goleak.Option
	stacks map[string]string
}

// Running returns the goroutines that exist now.
func Running() Goroutines { return Goroutines{goleak.IgnoreCurrent(), stacks()} }

// Check fails t if goroutines started since before have not ended within timeout.
func (before Goroutines) Check(t testing.TB, timeout time.Duration) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	err := goleak.Find(before.ignore)
	for err != nil && time.Now().Before(deadline) { // goleak itself gives up after half a second
		err = goleak.Find(before.ignore)
	}
	if err != nil {
		t.Errorf("after %v: %v", timeout, err)
	}
}

// CheckJoined fails t immediately if a goroutine started since before is blocked. It waits only for
// goroutines that are returning. It does not use goleak, which always retries and so accepts a
// Close that does not join its goroutines.
func (before Goroutines) CheckJoined(t testing.TB) {
	t.Helper()
	began := time.Now()
	blocked := func(stack string) bool { return !unblocked.MatchString(stack) }
	for left := before.Since(); len(left) > 0; left = before.Since() {
		if slices.ContainsFunc(left, blocked) || time.Since(began) >= exitTimeout {
			t.Errorf("%d goroutines are left after %v:\n%s", len(left), time.Since(began), strings.Join(left, "\n\n"))
			return
		}
		<-time.After(time.Millisecond)
	}
}

// Since returns the stacks of the goroutines that were started after before and still exist.
func (before Goroutines) Since() []string {
	var started []string
	for id, stack := range stacks() {
		if before.stacks[id] == "" {
			started = append(started, stack)
		}
	}
	return started
}

// stacks returns the stack of each goroutine by its id. The runtime never reuses an id.
func stacks() map[string]string {
	buf := make([]byte, 1<<16)
	n := runtime.Stack(buf, true)
	for n == len(buf) {
		buf = make([]byte, 2*len(buf))
		n = runtime.Stack(buf, true)
	}
	all := map[string]string{}
	for stack := range strings.SplitSeq(string(buf[:n]), "\n\n") {
		id, _, _ := strings.Cut(strings.TrimPrefix(stack, "goroutine "), " ")
		all[id] = stack
	}
	return all
}
