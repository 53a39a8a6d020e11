package ops

import (
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// DebugBundle fetches one file of one node's debug bundle.
var DebugBundle = NewCommand[BundleRequest, BundleFile](Op{
	Name:   "debug bundle",
	Action: "ask for the debug bundle",
	Level:  level.Base,
	Rights: Admins,
	Retry:  Read,
	Audit:  LogExport,
	Traits: LongTimeout | Anytime,
})

// BundleRequest names a file. Node 0 is the one that is asked, and the empty File is its index.
type BundleRequest struct {
	Node wire.NodeID
	File string
	// ProfileMS is the length of a profile that has to be recorded.
	ProfileMS uint32
	// Handle, unless it is 0, asks for the part of a large file that begins at Offset.
	Handle, Offset uint32
}

// BundleFile is a file of Node, or its index.
type BundleFile struct {
	Node wire.NodeID
	Gzip []byte
	// Problem says why the file is missing or incomplete.
	Problem string
	// The index has the files that are ready at once, those that take ProfileMS, and the members of
	// the cluster.
	Files, Recordings []string
	Nodes             []BundleNode
	// Handle is 0 if Gzip ends the file. Otherwise it belongs into the request for the next part.
	Handle uint32
}

// BundleNode is a member of the cluster.
type BundleNode struct {
	ID      wire.NodeID
	Address string
}
