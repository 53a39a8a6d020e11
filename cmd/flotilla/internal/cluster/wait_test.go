package cluster

import (
	"context"
	"strings"
	"testing"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/exit"
)

func TestTimedOutWaitSaysTheChangeGoesOn(t *testing.T) {
	if e := exit.Classify(unfinishedError("", context.DeadlineExceeded)); e.Code != exit.Unknown {
		t.Errorf("timed out: exit code %d", e.Code)
	}
	hint := exit.InterruptedHint(unfinishedError("", context.Canceled))
	if !strings.Contains(hint, "continues in the background") {
		t.Errorf("interrupted: hint %q", hint)
	}
}

func TestStaleStatusDoesNotEndAWait(t *testing.T) {
	old := client.Status{Node: 1, Nodes: []client.NodeStatus{{ID: 1, State: "up"}}}
	if message, done := removalProgress(old, 4); done {
		t.Error(message)
	}
	if message, done := drainProgress(old, 4); done {
		t.Error(message)
	}
}
