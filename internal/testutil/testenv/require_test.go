package testenv

import (
	"fmt"
	"testing"
)

// endings records how a test would have been ended.
type endings struct {
	testing.TB
	said []string
}

func (e *endings) Skip(args ...any)  { e.said = append(e.said, "skip: "+fmt.Sprint(args...)) }
func (e *endings) Fatal(args ...any) { e.said = append(e.said, "fail: "+fmt.Sprint(args...)) }

func TestRequireSkipsForAUserAndFailsInTheGate(t *testing.T) {
	for strict, want := range map[string]string{
		"":  "skip: this test needs 2 disks",
		"1": "fail: this test needs 2 disks",
	} {
		t.Setenv(strictVariable, strict)
		e := &endings{TB: t}
		Require(e, true, "nothing")
		Require(e, false, "%d disks", 2)
		if len(e.said) == 0 || e.said[0] != want {
			t.Errorf("with %s=%q: got %q, want %q", strictVariable, strict, e.said, want)
		}
	}
}
