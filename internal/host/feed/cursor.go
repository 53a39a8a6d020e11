package feed

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"flotilla/raft/wire"
)

// Cursor names a committed entry of a group. An index and a term never name two different entries
// of one group, even across a recovery. Index 0 with term 0 is the place before the first entry.
type Cursor struct {
	Group wire.GroupID
	Index wire.Index
	Term  wire.Term
}

// String returns the group, the index and the term in decimal, with dots between them.
func (c Cursor) String() string {
	return fmt.Sprintf("%d.%d.%d", uint64(c.Group), uint64(c.Index), uint64(c.Term))
}

// ParseCursor accepts exactly what String returns for the zero Cursor or for that of an entry.
func ParseCursor(text string) (Cursor, error) {
	var numbers [3]uint64
	for i, field := range strings.SplitN(text, ".", len(numbers)) {
		// A field that is no number fails the comparison with String below.
		numbers[i], _ = strconv.ParseUint(field, 10, 64)
	}
	c := Cursor{Group: wire.GroupID(numbers[0]), Index: wire.Index(numbers[1]), Term: wire.Term(numbers[2])}
	namesEntry := slices.Min(numbers[:]) > 0 && slices.Max(numbers[:]) <= wire.MaxNumber
	if c.String() != text || !(namesEntry || c == Cursor{}) {
		return Cursor{}, fmt.Errorf("%.80q is not a cursor", text)
	}
	return c, nil
}
