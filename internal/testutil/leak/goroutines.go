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

// exitTimeout is how long CheckJoined waits for a goroutine that is not blocked, and presumably
// only has to return. It is ample even on a loaded machine.
const exitTimeout = time.Minute

// unblocked matches the stack of a goroutine that waits for nothing but a processor. A stack begins
// with the goroutine's state in brackets, as in "goroutine 7 [runnable]:".
var unblocked = regexp.MustCompile(`^[^[]*\[(running|runnable|preempted|copystack|dead)[],]`)

// Goroutines is the set of goroutines that existed at one moment. It holds that set twice: ignore
// tells the library goleak to overlook them, for Check, and stacks has their stacks by goroutine
// id, for CheckJoined and Since.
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

// CheckJoined verifies that a Close method has waited for (joined) all its goroutines. It fails t
// immediately if a goroutine started since before is blocked. It does wait for goroutines that are
// not blocked, because a joined goroutine may still be returning. It does not use goleak, which
// always retries, and so would accept a Close that does not wait.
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
