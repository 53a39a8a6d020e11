package main

import (
	"path/filepath"
	"testing"
)

func TestLargeKeyspaceIsMeasuredAcrossAKill(t *testing.T) {
	home := t.TempDir()
	setFlags(t, map[string]string{
		"dir": home, "json": filepath.Join(home, "json"),
		"large-keys": "800", "large-mib": "1", "large-clients": "4", "large-for": "2s", "large-step": "500ms",
	})
	must(t, large(t.Context()))

	rows, err := readRows(*jsonFile)
	must(t, err)
	for _, system := range systems {
		for load, names := range map[string][]string{
			"until 500ms": {rateName, cpuName, nodeMemoryName, nodeDiskName},
			"until 2s":    {backupSizeName},
			"restart":     {servesName, caughtUpName},
		} {
			r, _ := findRow(rows, subject{Scenario: largeName, Load: load, Setting: "800 keys, 1 MiB"}, system.Name)
			for _, name := range names {
				if r.Median[name] <= 0 {
					t.Errorf("%s, %s: %q is missing in %v", system.Name, load, name, r.Median)
				}
			}
		}
	}
}
