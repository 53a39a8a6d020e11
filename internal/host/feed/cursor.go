package feed

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Cursor names a committed entry of a group. An index and a term never name two different entries
// of one group, even across a recovery. Index 0 with term 0 is the place before the first entry.
type Cursor struct {
	Group wire.GroupID
	Index wire.Index
	Term  wire.Term
	// Cluster is the cluster's ClusterMark. A cluster that is restored or founded anew can have a
	// group with the same id, indexes and terms. The reader's node checks it, so it is not sent.
	Cluster uint64 `record:"-"`
}

// ClusterMark tells a cluster from all others, including those that were founded with the same id.
// It is never 0.
func ClusterMark(id wire.ClusterID, founded wire.Founding) uint64 {
	const bits = 48 // keeps the text of a cursor short
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(id[:], uint64(founded)))
	return max(binary.BigEndian.Uint64(sum[:])>>(64-bits), 1)
}

// Change is one committed entry that has commands, and the cursor after it.
type Change struct {
	Commands []multiraft.Command
	Cursor   Cursor
}

// String returns the four numbers in decimal, with dots between them.
func (c Cursor) String() string {
	return fmt.Sprintf("%d.%d.%d.%d", uint64(c.Group), uint64(c.Index), uint64(c.Term), c.Cluster)
}

// ParseCursor accepts exactly what String returns for the zero Cursor or for that of an entry.
func ParseCursor(text string) (Cursor, error) {
	var numbers [4]uint64
	for i, field := range strings.SplitN(text, ".", len(numbers)) {
		// A field that is no number fails the comparison with String below.
		numbers[i], _ = strconv.ParseUint(field, 10, 64)
	}
	c := Cursor{Group: wire.GroupID(numbers[0]), Index: wire.Index(numbers[1]), Term: wire.Term(numbers[2])}
	c.Cluster = numbers[3]
	namesEntry := slices.Min(numbers[:]) > 0 && slices.Max(numbers[:]) <= wire.MaxNumber
	if c.String() != text || !(namesEntry || c == Cursor{}) {
		return Cursor{}, fmt.Errorf("%.80q is not a cursor", text)
	}
	return c, nil
}
