package owner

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

// Membership is the path of the note that a node keeps beside its credentials once it is a member
// of a cluster. The note has the name of the node's data directory.
type Membership string

// MembershipIn returns the note of a node whose credentials are in dir. Its name has only the
// node's id. The cluster's id would change with the CA or the list of founders, and so miss the
// note.
func MembershipIn(dir string, node wire.NodeID) Membership {
	return Membership(filepath.Join(dir, fmt.Sprintf("member-%d", node)))
}

func noteOf(self catalog.Identity) string { return nameOf(self) + "\n" }

// Store notes that the node is a member with the data directory self.
func (m Membership) Store(self catalog.Identity) error {
	if text, _ := os.ReadFile(string(m)); string(text) == noteOf(self) {
		return nil
	}
	return fileutil.WriteAtomic(string(m), []byte(noteOf(self)))
}

// IsOfCluster reports whether the node has been a member of a cluster with that id.
func (m Membership) IsOfCluster(id wire.ClusterID) bool {
	text, _ := os.ReadFile(string(m))
	return strings.Contains(string(text), id.String())
}

// IsOfAnother reports whether the node has been a member with another data directory than self. A
// note that is damaged or cannot be read counts as such.
func (m Membership) IsOfAnother(self catalog.Identity) bool {
	text, err := os.ReadFile(string(m))
	return !errors.Is(err, fs.ErrNotExist) && string(text) != noteOf(self)
}
