//go:build coverage

package main

import (
	"cmp"
	"os"
	"path/filepath"
	"runtime/coverage"
	"time"
)

// Go writes the counters of coverage when a program exits, which a killed node never does. So the
// build of scripts/chaos.sh --cover writes them every second too.
var _ = time.AfterFunc(time.Second, writeCounters)

// writeCounters keeps one counter file in GOCOVERDIR up to date. Go gives each new file another
// name, so we write to a temporary directory and rename each file to the name of the first. Errors
// are ignored, because they can only lower the reported coverage.
func writeCounters() {
	dir, name := os.Getenv("GOCOVERDIR"), ""
	if dir == "" {
		return
	}
	tempDir, err := os.MkdirTemp(dir, "aside-")
	if err != nil {
		return
	}
	for tick := time.Tick(time.Second); ; <-tick {
		_ = coverage.WriteCountersDir(tempDir)
		files, _ := filepath.Glob(filepath.Join(tempDir, "covcounters.*"))
		for _, file := range files {
			name = cmp.Or(name, filepath.Base(file))
			_ = os.Rename(file, filepath.Join(dir, name))
		}
	}
}
