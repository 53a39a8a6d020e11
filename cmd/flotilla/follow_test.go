package main

import (
	"context"
	"strings"
	"testing"

	"flotilla/client"
)

func TestTimedOutWaitSaysTheChangeGoesOn(t *testing.T) {
	if e := classify(unfinished("", context.DeadlineExceeded)); e.code != exitUnknown {
		t.Errorf("timed out: exit code %d", e.code)
	}
	if hint := interruptedHint(unfinished("", context.Canceled)); !strings.Contains(hint, "goes on") {
		t.Errorf("interrupted: hint %q", hint)
	}
}

func TestStaleStatusDoesNotEndAWait(t *testing.T) {
	old := client.Status{Node: 1, Nodes: []client.NodeStatus{{ID: 1, State: "up"}}}
	if said, done := removed(old, 4); done {
		t.Error(said)
	}
	if said, done := drained(old, 4); done {
		t.Error(said)
	}
}
