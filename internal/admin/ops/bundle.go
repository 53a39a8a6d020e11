package ops

import (
	"flotilla/raft/wire"
)

// DebugBundle fetches one file of one node's debug bundle.
var DebugBundle = NewCommand[BundleRequest, BundleFile](Op{
	Name:   "debug bundle",
	Action: "ask for the debug bundle",
	Rights: Admins,
	Retry:  Read,
	Audit:  LogExport,
	Traits: LongTimeout | Anytime,
})

// BundleRequest asks for one file of a node's debug bundle. Node 0 means the node that receives the
// request, and an empty File means the index of the files.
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
	// Only the index has these. Files are ready immediately, Recordings take ProfileMS to record,
	// and Nodes are the members of the cluster.
	Files, Recordings []string
	Nodes             []BundleNode
	// Handle is 0 if Gzip ends the file. Otherwise, pass it in the request for the next part.
	Handle uint32
}

// BundleNode is a member of the cluster.
type BundleNode struct {
	ID      wire.NodeID
	Address string
}
