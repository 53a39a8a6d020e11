package bootstrap

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// splitFile is the name of a file that marks a data directory as unfit to serve, because it would
// form a second cluster beside the real one (split brain). That can happen in two ways:
//
//   - The node has started without its data directory, and has founded a new cluster, alone or with
//     other such nodes. A peer still counts it as a member of the first one (MarkSplit).
//   - The cluster has gone on without the node (Refusal). It has either removed the node, or shut
//     it out, which means that a recovery has declared the node permanently lost.
//
// The node learns of either from a peer, and writes the file. Every later start calls CheckSplit,
// and fails. The file's text names that peer, as in "node 2 at 10.0.0.2:7400". For a Refusal, a
// suffix follows that says which kind it is.
const splitFile = "split"

// The text of a Refusal ends with one of these suffixes. They are stored, so they must never
// change. Release 0.4 does not know them, but it still refuses the directory, and quotes the text.
const (
	shutOutSuffix = " (which has shut it out)"
	removedSuffix = " (which has removed it)"
)

// MarkSplit records in dir that peer, at addr, counts this node as a member of an earlier cluster.
// It returns the same *catalog.UnsafeError that CheckSplit returns from then on.
func MarkSplit(dir string, peer wire.NodeID, addr string) error {
	text := reporterText(peer, addr)
	return errors.Join(splitError(dir, text), writeSplit(dir, text))
}

// Refusal is the report of a peer that the cluster has gone on without this node.
type Refusal struct {
	Peer wire.NodeID
	Addr string
	// ShutOut is true if a recovery has shut the node out, and false if the node was removed.
	ShutOut bool
}

// Store records r in dir. From then on CheckSplit returns r.Err(dir).
func (r Refusal) Store(dir string) error { return writeSplit(dir, r.text()) }

// Err returns an error that explains why the node in dir must not serve, and what to do. The error
// wraps ErrRemoved.
func (r Refusal) Err(dir string) error { return splitError(dir, r.text()) }

func (r Refusal) text() string {
	if r.ShutOut {
		return reporterText(r.Peer, r.Addr) + shutOutSuffix
	}
	return reporterText(r.Peer, r.Addr) + removedSuffix
}

func reporterText(peer wire.NodeID, addr string) string {
	return fmt.Sprintf("node %d at %s", peer, addr)
}

// writeSplit writes splitFile. If it cannot store the text, it leaves an empty file. That needs no
// space on a full disk, and also keeps the node from starting.
func writeSplit(dir, text string) error {
	path := filepath.Join(dir, splitFile)
	err := fileutil.WriteAtomic(path, []byte(text))
	if err != nil && os.WriteFile(path, nil, 0o600) == nil {
		return fileutil.SyncDir(dir)
	}
	return err
}

// CheckSplit returns an error if MarkSplit or Refusal.Store has marked dir. The mark is never
// removed automatically, because only an operator can tell which cluster's writes count.
func CheckSplit(dir string) error {
	text, err := os.ReadFile(filepath.Join(dir, splitFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return splitError(dir, string(text))
}

// splitError returns the error for a directory whose splitFile has this text.
func splitError(dir, text string) error {
	path := filepath.Join(dir, splitFile)
	kept := fmt.Sprintf("its data is kept, and `flotilla offline save` exports it; if that cluster is given up for good, stop all its nodes and remove %s",
		path)
	if reporter, found := strings.CutSuffix(text, shutOutSuffix); found {
		return fmt.Errorf("%w: %.100s reports that the cluster was recovered without it; %s",
			ErrRemoved, reporter, kept)
	}
	if reporter, found := strings.CutSuffix(text, removedSuffix); found {
		return fmt.Errorf("%w, as reported by %.100s; %s", ErrRemoved, reporter, kept)
	}
	if text == "" {
		return fmt.Errorf("%w, or has founded a second one: the reason is only in the log, because the disk was full; %s",
			ErrRemoved, kept)
	}

	return &catalog.UnsafeError{
		What: fmt.Sprintf("this directory has founded a second cluster, while %.100s counts this node as a member of the first",
			text),
		Next: fmt.Sprintf("if this node has started without its volume or with a wrong directory, give it the right one at %s, "+
			"and likewise all other nodes that have stopped; the first cluster then continues with all its writes; "+
			"if its disk is lost, start it with --join and --start-empty ID:LABEL; "+
			"`flotilla offline save` exports what was written here; "+
			"to keep this cluster instead, stop all nodes of the first and remove %s",
			dir, path),
	}
}
