package birth

import (
	"bytes"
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

// A node's data directory is superseded when the cluster does not accept it as that node's
// directory. The node must then start over: it empties the directory, and joins the cluster again.
// That takes three steps, between which it may crash:
//   - MarkSuperseded writes markerFile into the directory.
//   - At the next start, StartOver sees the file and deletes the data.
//   - Unmark removes the file, once it is no longer needed.
//
// The file has what the node needs in order to join once its catalog is gone. Its first line is the
// node's own address, and the following lines are the addresses of the other members. The last line
// has the node's id and the cluster's name, in the format nodeLineFormat. For example:
//
//	10.0.0.2:7000
//	10.0.0.1:7000
//	10.0.0.3:7000
//	node=2@prod
const (
	markerFile     = "superseded"
	nodeLineFormat = "node=%d@%s"
)

// maxMarkerBytes is the size of the largest marker file that is read. It is several times what the
// addresses of 64 nodes need.
const maxMarkerBytes = 64 << 10

// MarkSuperseded durably marks dir as a directory that must be emptied and rejoin at the next start
// (see StartOver). The marker file lists the other nodes in view, through which it can join.
func MarkSuperseded(dir string, view *catalog.View) error {
	self, _ := view.Topology.Find(view.Identity.NodeID)
	lines := []string{self.Addr}
	for _, n := range view.Topology.Nodes {
		if n.ID != view.Identity.NodeID && n.State != catalog.NodeRemoved {
			lines = append(lines, n.Addr)
		}
	}
	lines = append(lines, fmt.Sprintf(nodeLineFormat, view.Identity.NodeID, view.Identity.ClusterName))
	err := fileutil.WriteAtomic(filepath.Join(dir, markerFile), []byte(strings.Join(lines, "\n")+"\n"))
	if err != nil {
		return fmt.Errorf("mark %s superseded: %w", dir, err)
	}
	return nil
}

// marker is the content of markerFile.
type marker struct {
	addrs   []string
	node    wire.NodeID
	cluster string
}

func readMarker(dir string) (m marker, err error) {
	path := filepath.Join(dir, markerFile)
	if info, err := os.Stat(path); err == nil && info.Size() > maxMarkerBytes {
		return m, fmt.Errorf("it has %d bytes", info.Size())
	}
	text, err := os.ReadFile(path)
	for line := range strings.FieldsSeq(string(bytes.ToValidUTF8(text, nil))) {
		// The line in the form of nodeLineFormat sets the node and the cluster. Every other line is
		// an address.
		if n, _ := fmt.Sscanf(line, nodeLineFormat, &m.node, &m.cluster); n == 0 {
			m.addrs = append(m.addrs, line)
		}
	}
	return m, err
}

// MarkedNode returns the node and the cluster that the marker file in dir names, or NoNode if there
// is no such file.
func MarkedNode(dir string) (wire.NodeID, string) {
	m, _ := readMarker(dir) // StartOver reports a marker file that cannot be read
	return m.node, m.cluster
}

// StartOver deletes the files and directories in paths if dir is marked. It then returns the
// addresses from the marker file: this node's, and those of the other members. If dir is not
// marked, it returns zero values. The marker file stays until Unmark, so the deletion is repeated
// after a crash.
func StartOver(dir string, paths ...string) (self string, members []string, err error) {
	m, err := readMarker(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil, nil
	}
	if err != nil {
		return "", nil, fmt.Errorf("start over in %s: %w", dir, err)
	}
	if len(m.addrs) < 2 {
		return "", nil, fmt.Errorf("start over in %s: the file %s lists no member to join: "+
			"put this node's address on line 1 and a member's on each further line", dir, markerFile)
	}

	for _, p := range paths {
		if err := removeContents(p); err != nil {
			return "", nil, fmt.Errorf("start over in %s: %w", dir, err)
		}
	}
	return m.addrs[0], m.addrs[1:], fileutil.SyncDir(dir)
}

// removeContents removes a file, a link or a directory. A directory that is a mount point is
// emptied durably instead, and keeps its lost+found.
func removeContents(path string) error {
	if info, err := os.Lstat(path); err != nil || !info.IsDir() {
		return os.RemoveAll(path)
	}
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if e.Name() != "lost+found" {
			err = errors.Join(err, os.RemoveAll(filepath.Join(path, e.Name())))
		}
	}
	if err == nil && os.Remove(path) != nil { // a mount point cannot be removed
		return fileutil.SyncDir(path)
	}
	return err
}

// Unmark removes the marker file, if there is one.
func Unmark(dir string) error {
	err := os.Remove(filepath.Join(dir, markerFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, fileutil.SyncDir(dir))
}

// CreateBase creates the log of group 0 on a node that joins a cluster. The log is empty, and
// begins after its base: the entry with the given index and term, at which the group has the given
// members. CreateBase drops all existing logs, because the cluster has admitted this directory as a
// new one.
func CreateBase(store Logs, index wire.Index, term wire.Term, members wire.Membership) error {
	return replaceLogs(store, beginsAfter(Base{Group: wire.MetadataGroup, Index: index, Term: term}, members))
}
