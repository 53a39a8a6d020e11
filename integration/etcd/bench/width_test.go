//go:build long

package main

import (
	"path/filepath"
	"testing"
)

func TestEveryLoadOfWidthRuns(t *testing.T) {
	home := t.TempDir()
	setFlags(t, map[string]string{"dir": home, "json": filepath.Join(home, "json"), "scale": "0.002", "rounds": "1"})
	ours := comparison{systems: tableSystems(nil)[:1], scenario: widthName}
	ours.systems[0].Nodes = 1
	must(t, ours.run(t.Context(), widthLoads(), ""))

	rows, err := readRows(*jsonFile)
	must(t, err)
	if len(rows) != len(widthLoads()) {
		t.Errorf("got figures of %d loads, want %d", len(rows), len(widthLoads()))
	}
}
