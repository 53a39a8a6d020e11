package node_test

import (
	"testing"

	"flotilla/internal/admin/ops"
)

// Package node imports all parts.
func TestEveryCommandOfAPartHasAHandler(t *testing.T) {
	for c := range ops.PartCommands() {
		if !c.Registered() {
			t.Errorf("%q has no handler: its part must call ops.Register", c.Row().Name)
		}
	}
}
