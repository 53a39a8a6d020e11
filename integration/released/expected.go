package released

import (
	"fmt"
	"path/filepath"
	"time"
)

// The names of the files and folders in a fixture.
const (
	ExpectedFile = "expected.json"
	SnapshotFile = "saved.snap"
	BackupDir    = "backup"
	// KeyFile has the private key of the backup, if that is encrypted.
	KeyFile = "backup.key"
)

// WorkingDir begins the paths that a cluster stores. They must be absolute, and on Linux this one
// leads into the working directory, wherever a fixture is unpacked.
const WorkingDir = "/proc/self/cwd/"

// BackupPlace is where the fixtures' clusters keep their backup.
const BackupPlace = WorkingDir + BackupDir

// SourceSite begins the names of the data directory and certificates of a standby's source.
const SourceSite = "source-"

// SourceCluster is the name of that source's cluster.
const SourceCluster = "source"

// The keyspaces of a standby.
const (
	// Copied follows its source because the standby's declaration selects it.
	Copied = "copied"
	// Linked follows its source after `keyspace follow`.
	Linked = "linked"
	// Moved has taken over from its source, which is fenced.
	Moved = "moved"
)

// NodeDir returns the data directory of a node, relative to the fixture.
func NodeDir(id int) string { return fmt.Sprint("node-", id) }

// CertDir returns the folder of the certificate with that name, relative to the fixture. The nodes'
// certificates have the names of their data directories.
func CertDir(name string) string { return filepath.Join("certs", name) }

// The certificates that the tests need by name.
const (
	CA    = "ca"
	Admin = "admin"
	// Valid is another certificate of node 3, if Expected.NodeRevoked is set.
	Valid = "valid"
)

// Expected describes a fixture.
type Expected struct {
	// Level is the cluster's upgrade level.
	Level int
	// Ended is when the last node was killed.
	Ended time.Time
	// Peers has the addresses of the nodes 1 to 3, or of a standby and its source.
	Peers []string
	// NodeRevoked says that the certificate of node 3 is revoked.
	NodeRevoked bool `json:",omitzero"`
	// Saved is what the snapshot file and the backup hold. Final is what the directories hold,
	// which have later writes. A standby's own directory holds Saved, and its source has the rest.
	Saved, Final State
}

// State is what a cluster has answered at one moment.
type State struct {
	// KV has a line for each key of kv.
	KV []string `json:",omitempty"`
	// Keyspaces has the keyspaces that serve clients, by name.
	Keyspaces map[string]Keyspace `json:",omitempty"`
	// Former has the keyspaces that have lost their name.
	Former []Former `json:",omitempty"`
	// Settings has the cluster's settings, and Revoked the revocations.
	Settings map[string]string `json:",omitempty"`
	Revoked  []string          `json:",omitempty"`
	// Clients says which certificates are admitted.
	Clients []Client `json:",omitempty"`
	// Counter is the answer of an embedder's machine, and MachineVersion its version in use.
	Counter        string `json:",omitzero"`
	MachineVersion uint32 `json:",omitzero"`
}

// Keyspace is the content of a keyspace, and what the catalog says about it.
type Keyspace struct {
	Content
	// Trusted has the subjects of the CAs that it trusts.
	Trusted  []string          `json:",omitempty"`
	Open     bool              `json:",omitzero"`
	Settings map[string]string `json:",omitempty"`
	// ResumedInPlace says that it was set aside and then resumed, below upgrade level 9.
	ResumedInPlace bool `json:",omitzero"`
}

// Former is a keyspace as it was when it lost its name.
type Former struct {
	Keyspace
	Name  string
	Group uint64
	// SetAsideAs is the name under which it still exists. It is empty after a deletion.
	SetAsideAs string `json:",omitzero"`
}

// Client says whether the certificate in CertDir(Certificate) may read a keyspace.
type Client struct {
	Certificate, Keyspace string
	Admitted              bool
}

// KVLine describes a key of kv.
func KVLine(key, value string, revision, group uint64) string {
	return fmt.Sprintf("%s=%s revision=%d group=%d", key, brief([]byte(value)), revision, group)
}
