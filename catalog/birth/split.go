package birth

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// splitFile records a split brain: the directory has bootstrapped a cluster in the place of a member of another one.
// Its text names the peer that reported it.
const splitFile = "split"

// MarkSplit records in dir that peer, at addr, counts this node as a member of an earlier cluster. It returns the *UnsafeError
// that CheckSplit gives from then on.
func MarkSplit(dir string, peer wire.NodeID, addr string) error {
	reporter := fmt.Sprintf("node %d at %s", peer, addr)
	return errors.Join(splitError(dir, reporter), fileutil.WriteAtomic(filepath.Join(dir, splitFile), []byte(reporter)))
}

// CheckSplit refuses a directory that MarkSplit has marked. Only an operator can tell which cluster's writes count.
func CheckSplit(dir string) error {
	reporter, err := os.ReadFile(filepath.Join(dir, splitFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return splitError(dir, string(reporter))
}

func splitError(dir, reporter string) error {
	return &UnsafeError{
		What: fmt.Sprintf("this directory has founded a second cluster, while %.100s counts this node as a member of the first", reporter),
		Next: fmt.Sprintf("after a lost disk, move the contents of %s away and start with join instead of bootstrap; "+
			"`flotilla offline save` gets out what was written here; to keep this cluster instead, stop all nodes of the first and remove %s",
			dir, filepath.Join(dir, splitFile)),
	}
}
