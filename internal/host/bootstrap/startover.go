package bootstrap

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// A node's data directory is superseded when the cluster does not accept it as that node's
// directory. The node must then start over: it sets its files aside, and joins the cluster again.
// That takes three steps, between which it may crash:
//   - MarkSuperseded writes markerFile into the directory.
//   - At the next start, StartOver sees the file, and the data goes to a folder below aside/.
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

// MarkSuperseded durably marks dir as a directory that must be set aside at the next start (see
// StartOver). The marker file lists the other nodes in view, through which it can join.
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

// StartOver returns the addresses from the marker file: this node's, and those of the other
// members. It first renames paths, which are entries of dir, into a new folder below dir/aside. If
// dir is not marked, it does nothing and returns zero values. The marker file stays until Unmark,
// so the call is repeated after a crash.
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

	if err := setAside(dir, paths); err != nil {
		return "", nil, fmt.Errorf("start over in %s: %w", dir, err)
	}
	return m.addrs[0], m.addrs[1:], nil
}

// setAside moves paths into a folder, if any of them exists.
func setAside(dir string, paths []string) error {
	if len(paths) == 0 {
		return nil
	}
	var parts []string
	for _, path := range paths {
		if filepath.Dir(filepath.Clean(path)) != filepath.Clean(dir) {
			return fmt.Errorf("%s is not an entry of that directory", path)
		}
		parts = append(parts, filepath.Base(path))
	}

	if _, err := aside.Resume(dir, parts...); err != nil {
		return err
	}
	for _, path := range paths {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			_, err := aside.Move(dir, aside.Superseded, parts...)
			return err
		}
	}
	return nil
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
// members. CreateBase drops the logs that an interrupted first start has left. If one may hold an
// entry, it changes nothing and returns a *catalog.UnsafeError.
func CreateBase(store Logs, index wire.Index, term wire.Term, members wire.Membership) error {
	for _, old := range store.Groups() {
		if old.Err != nil || old.Last >= old.First {
			return &catalog.UnsafeError{
				What: fmt.Sprintf("the log of group %d is not empty, and joining would drop it", old.Group),
				Next: lostNodeAdvice,
			}
		}
	}
	return replaceLogs(store, beginsAfter(Base{Group: wire.MetadataGroup, Index: index, Term: term}, members))
}
