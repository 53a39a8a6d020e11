package records

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"flotilla/raft/wire"
)

// SortedUpToHeadBytes is the size of the start of a stored mark, which is all that a node reads
// after an upload: the time Announced, and eight bytes of that time's SHA-256.
const SortedUpToHeadBytes = 16

// SortedUpTo says from where on the packs must be listed. Every pack that counts as uploaded is
// sorted, or has a time from Sorted on. Announced is the time to which the coordinator may raise
// Sorted.
//
// The zero mark stands for one that is missing or unreadable, and hides nothing.
type SortedUpTo struct {
	// Announced and Sorted are in Unix milliseconds. Sorted is never the later one.
	Announced, Sorted int64
	// Ends says how far the folders of the keyspaces reached when Sorted was stored. A copy of the
	// backup may contain the mark but miss some of those objects, and then needs the packs after
	// all.
	Ends []SortedEnd
}

// SortedEnd is the highest log index in the folder of one history. Until is 0 unless the keyspace
// is deleted. It is then the time from which the retention may remove the folder.
type SortedEnd struct {
	ID    HistoryID
	To    wire.Index
	Until int64
}

// storedSortedUpTo is the content of the mark's object, between its head and its SHA-256.
type storedSortedUpTo struct {
	Timeline   wire.ClusterID
	SortedUpTo SortedUpTo
}

// SortedUpToKey returns the key of the mark. That one object is overwritten, so that reading it
// takes no listing.
func SortedUpToKey(timeline wire.ClusterID) string { return timeline.String() + "/digests/packs" }

func sortedUpToHead(announced int64) []byte {
	head := binary.BigEndian.AppendUint64(nil, uint64(announced))
	sum := sha256.Sum256(head)
	return append(head, sum[:SortedUpToHeadBytes-len(head)]...)
}

// Encode returns the mark's object in the folder of timeline.
func (f SortedUpTo) Encode(timeline wire.ClusterID) []byte {
	return withChecksum(slices.Concat(sortedUpToHead(f.Announced), codec.Marshal(&storedSortedUpTo{timeline, f})))
}

// DecodeSortedUpTo is the reverse of Encode. It returns the zero mark if the object is damaged, or
// belongs to another timeline.
func DecodeSortedUpTo(object []byte, timeline wire.ClusterID) SortedUpTo {
	content, isIntact := withoutChecksum(object)
	if !isIntact || len(content) < SortedUpToHeadBytes {
		return SortedUpTo{}
	}
	var stored storedSortedUpTo
	if codec.Unmarshal(content[SortedUpToHeadBytes:], &stored) != nil || stored.Timeline != timeline {
		return SortedUpTo{}
	}
	return stored.SortedUpTo
}

// DecodeAnnounced returns the time Announced from the head of a mark, or 0 if that is damaged.
func DecodeAnnounced(head []byte) int64 {
	if len(head) < SortedUpToHeadBytes {
		return 0
	}
	announced := int64(binary.BigEndian.Uint64(head))
	if !bytes.Equal(head, sortedUpToHead(announced)) {
		return 0
	}
	return announced
}
