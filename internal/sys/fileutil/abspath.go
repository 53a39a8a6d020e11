package fileutil

import (
	"fmt"
	"os"
	"path/filepath"
)

// MakeAbs makes each path absolute in place. Empty and absolute paths stay as they are.
//
// Unlike filepath.Abs it resolves links in the working directory. Otherwise "../data" would name
// another directory than the one that the operating system opens.
func MakeAbs(paths ...*string) error {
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
