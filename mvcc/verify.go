package mvcc

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"flotilla"
	"flotilla/mvcc/internal/tree"
)

// Verify reads the files of a Store that is not open, and reports each damaged one. It changes nothing.
func Verify(dir string, damaged func(flotilla.GroupID, error)) error {
	files, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, f := range files {
		name, ours := strings.CutSuffix(f.Name(), fileSuffix)
		id, err := strconv.ParseUint(name, 10, 64)
		if !ours || err != nil {
			continue
		}
		const afterTables = 0xff
		if err := tree.Verify(filepath.Join(dir, f.Name()), []byte{afterTables}); errors.Is(err, tree.ErrDamaged) {
			damaged(flotilla.GroupID(id), err)
		} else if err != nil {
			return err
		}
	}
	return err
}
