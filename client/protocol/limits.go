package protocol

import (
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/record"
)

// Limits of the native client protocol, with the reason of each.
const (
	// MaxFrameBytes bounds one frame: a value of 1 MiB and its key fit twice.
	MaxFrameBytes = 2 << 20
	// MaxPieceBytes bounds the snapshot chunk in one reply. It is small enough to share a slow link
	// and large enough to fill a fast one.
	MaxPieceBytes = 256 << 10
	// MaxTimeout bounds how long a server works on one request, so that abandoned requests do not
	// pile up.
	MaxTimeout = 30 * time.Second
	// MaxNodes and MaxGroups bound status and routes: twice what is tested (64 nodes, 10,000 groups
	// and group 0).
	MaxNodes  = 128
	MaxGroups = 20_002
	// maxPaths bounds the paths of a status: one from each node to each other.
	maxPaths = MaxNodes * (MaxNodes - 1)
	// MaxTransfers bounds the snapshot transfers listed in a status. A node runs only a few at
	// a time.
	MaxTransfers = 1024
	// MaxFindings bounds the findings of a status, which are the problems that it reports.
	// maxSeconds bounds its record of recent traffic, which has one element for each second.
	MaxFindings = 128
	maxSeconds  = 600
	// MaxReplicas bounds voters or learners of one group.
	MaxReplicas = 64
	// MaxTextBytes bounds every address, version, state, name and detail.
	MaxTextBytes = 512

	// readBufferBytes is the buffer of a FrameReader: frames within it are handed out without
	// a copy.
	readBufferBytes = 64 << 10
	// growBytes is how much memory a longer frame gets at a time, as its bytes really arrive.
	growBytes = 256 << 10
	// maxReusedBytes bounds the buffers a Writer keeps for the next batch.
	maxReusedBytes = 1 << 20
)

// codec encodes structs of this package with package record. A field's tag names one of these
// limits: for example, `max:"one"` allows a slice at most one element. "hosted" bounds the counts
// of a node's replicas and leaderships.
var codec = record.Codec{Limits: record.Limits{
	"text":      MaxTextBytes,
	"nodes":     MaxNodes,
	"groups":    MaxGroups,
	"hosted":    2 * MaxGroups,
	"replicas":  MaxReplicas,
	"transfers": MaxTransfers,
	"findings":  MaxFindings,
	"seconds":   maxSeconds,
	"one":       1,
	"copies":    catalog.MaxCopySources,
}}
