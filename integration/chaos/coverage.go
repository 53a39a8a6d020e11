package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/integration/chaos/cover"
)

func (r *run) countersPath() string { return filepath.Join(r.dir, "counters") }

// prepareCoverage makes the directory for Go's coverage counters, if the run measures coverage. It
// sets GOCOVERDIR in this process, so that all nodes and commands that the run starts inherit the
// variable, and write their counters there.
func (r *run) prepareCoverage() error {
	if !r.cover {
		return nil
	}
	return errors.Join(os.Mkdir(r.countersPath(), 0o755), os.Setenv("GOCOVERDIR", r.countersPath()))
}

// readCoverage returns the functions that no process has entered, and writes them to a file. It
// looks only at the functions below the folders in cover.Roots, and adds a count for each folder to
// the run's record.
func (r *run) readCoverage() (never []string, _ error) {
	if !r.cover {
		return nil, nil
	}
	entered, err := cover.Read(context.Background(), r.countersPath())
	if err != nil {
		return nil, err
	}

	for _, root := range cover.Roots {
		all, earlier := 0, len(never)
		for function, wasEntered := range entered {
			if !strings.HasPrefix(function, root+"/") {
				continue
			}
			all++
			if !wasEntered {
				never = append(never, function)
			}
		}
		r.record.addFact("coverage", fmt.Sprintf("%s: %d of %d functions never entered", root, len(never)-earlier, all))
	}

	slices.Sort(never)
	path := filepath.Join(r.dir, "never-entered.txt")
	r.record.addFact("coverage", "they are listed in "+path)
	return never, os.WriteFile(path, []byte(strings.Join(never, "\n")+"\n"), 0o644)
}
