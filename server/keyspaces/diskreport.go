package keyspaces

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"flotilla"
	"flotilla/quictransport/peerrpc"
)

// Any node admits writes to any keyspace, and must refuse them if the keyspace's voters lack
// disk space. So the nodes exchange reports. A report has a node's headroom, which is the disk
// space that its keyspaces may still use, and the sizes of those keyspaces. As a disk fills,
// the largest keyspace is refused first, so that it cannot take the space of its small
// neighbours.

const (
	// Each keyspace must leave some of the headroom unused, for its neighbours. That amount is the
	// sum of two parts: as many bytes as the keyspace has, but at most neighbourHeadroom; and its
	// size divided by neighbourShare. For example, a keyspace of 8 MiB leaves 8+1 MiB, and one of
	// 800 MiB leaves 32+100 MiB. The second part keeps growing with the size, so that among large
	// keyspaces too the largest is refused first.
	neighbourHeadroom = 32 << 20
	neighbourShare    = 8
	// A report lists the sizes of the maxListed largest keyspaces that have minListed bytes or
	// more. Any other keyspace counts as empty, and so may keep growing until it is large enough to
	// be listed.
	maxListed = 256
	minListed = 64 << 10
	// newKeyspace is the id to pass to headroomFor for a keyspace that is yet to be created. It is
	// the id of group 0, which is not a keyspace. So no report lists it, and it counts as empty.
	newKeyspace flotilla.GroupID = 0
)

// diskReport is a node's response to the call headroomService. It includes the sizes of the
// keyspaces because the asking node may have no replica of them, and headroomFor needs the size.
type diskReport struct {
	headroom int64
	sizes    map[flotilla.GroupID]int64
}

// headroomFor returns the space that keyspace g may use. It runs out for the largest keyspace
// first, and for an empty one last.
func (report diskReport) headroomFor(g flotilla.GroupID) int64 {
	size := report.sizes[g]
	return report.headroom - min(size, neighbourHeadroom) - size/neighbourShare
}

// lacksSpace reports whether at least one keyspace, listed or not, has no space left at the node.
func (report diskReport) lacksSpace() bool {
	for g := range report.sizes {
		if report.headroomFor(g) <= 0 {
			return true
		}
	}
	return report.headroom <= 0
}

// largest returns up to limit of the keyspaces in sizes, the largest first.
func largest(sizes map[flotilla.GroupID]int64, limit int) []flotilla.GroupID {
	return slices.SortedFunc(maps.Keys(sizes), func(a, b flotilla.GroupID) int {
		return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b))
	})[:min(len(sizes), limit)]
}

// diskReportCodec encodes a report as varints: the headroom, then the id and size of each listed
// keyspace.
var diskReportCodec = peerrpc.Codec[diskReport]{
	Encode: func(report diskReport) []byte { return appendDiskReport(nil, report.headroom, report.sizes) },
	Decode: func(b []byte) (diskReport, error) {
		if report, ok := parseDiskReport(b); ok {
			return report, nil
		}
		return diskReport{}, errors.New("malformed offer")
	},
}

// appendDiskReport appends the encoded report of a node with the given headroom and sizes of
// keyspaces.
func appendDiskReport(dst []byte, headroom int64, sizes map[flotilla.GroupID]int64) []byte {
	listed := map[flotilla.GroupID]int64{}
	for g, size := range sizes {
		if size >= minListed {
			listed[g] = size
		}
	}
	dst = binary.AppendVarint(dst, headroom)
	for _, g := range largest(listed, maxListed) {
		dst = binary.AppendVarint(binary.AppendUvarint(dst, uint64(g)), listed[g])
	}
	return dst
}

func parseDiskReport(b []byte) (report diskReport, ok bool) {
	headroom, n := binary.Varint(b)
	if n <= 0 {
		return diskReport{}, false
	}

	report = diskReport{headroom: headroom, sizes: map[flotilla.GroupID]int64{}}
	for b = b[n:]; len(b) > 0; {
		g, idLength := binary.Uvarint(b)
		if idLength <= 0 {
			return diskReport{}, false
		}
		size, sizeLength := binary.Varint(b[idLength:])
		if sizeLength <= 0 {
			return diskReport{}, false
		}
		report.sizes[flotilla.GroupID(g)], b = size, b[idLength+sizeLength:]
	}
	return report, true
}
