// Package abspath makes paths absolute, so that they name the same files after the working directory has changed.
package abspath

import (
	"fmt"
	"os"
	"path/filepath"
)

// Pin makes each path absolute in place. Empty and absolute paths stay as they are.
//
// Unlike filepath.Abs it resolves links in the working directory. Otherwise "../data" would name another
// directory than the one that the operating system opens.
func Pin(paths ...*string) error {
	for _, path := range paths {
		if *path == "" || filepath.IsAbs(*path) {
			continue
		}
		dir, err := os.Getwd()
		if err == nil {
			dir, err = filepath.EvalSymlinks(dir)
		}
		if err != nil {
			return fmt.Errorf("make %s absolute: %w", *path, err)
		}
		*path = filepath.Join(dir, *path)
	}
	return nil
}
