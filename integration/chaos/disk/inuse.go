package disk

import (
	"encoding/binary"
	"io"
	"maps"
	"slices"
)

// The chaos tests damage flotilla's files on purpose. Most bytes of the large files are free pages,
// padding or superseded data, and damage there tests nothing. The functions here find the bytes
// that are in use, for three kinds of file:
//   - a bbolt file;
//   - a journal, to which the Raft log's commits are written before they are copied to a
//     bbolt file;
//   - a keyspace's file, which holds a tree.
//
// They do not use flotilla's own readers, since a file may be damaged already or be changing. They
// parse what they can, and skip the rest. Comments give layouts as fields with their sizes in
// bytes, such as "id:8".

// span is a run of bytes in a file.
type span struct{ offset, length int64 }

// maxVisits bounds the walk through a tree, which in a damaged file may have cycles.
const maxVisits = 1 << 14

// bytesAt reads the span from f. It returns nil unless the whole span is in the file.
func bytesAt(f io.ReaderAt, size int64, s span) []byte {
	if s.offset < 0 || s.length <= 0 || s.offset > size || s.length > size-s.offset {
		return nil
	}
	b := make([]byte, s.length)
	if n, _ := f.ReadAt(b, s.offset); n < len(b) {
		return nil
	}
	return b
}

// The layout of bbolt's pages, from its package internal/common. A page is a header followed by a
// table of elements, one for each child of a branch or each key of a leaf. Integers are in the
// machine's byte order.
const (
	boltHeader = 16 // size of a page's header: id:8 flags:2 count:2 overflow:4
	// boltElement is the size of an element:
	//
	//	branch: position:4 key-length:4 page:8
	//	leaf:   flags:4 position:4 key-length:4 value-length:4
	boltElement = 16
	boltBranch  = 1 // the flags of a branch page and of a leaf page
	boltLeaf    = 2
	// boltBucket is the flag of a leaf's element that is a bucket, that is, a nested tree. Its
	// value begins with a header of 16 bytes, whose first 8 are the number of the bucket's root
	// page. That number is 0 if the bucket is inline: its only page then follows in the value.
	boltBucket = 1
	// These are the offsets in a meta page of the page size, the number of the root page, the
	// transaction id, and the end of the page's content.
	boltPageSize, boltRoot, boltTransaction, boltMetaEnd = 24, 32, 64, 80
)

// inUseOfBolt returns the keys and values of a bbolt file that are reachable from the newer of its
// two meta pages. For an inline bucket, it returns the body of the inline page.
func inUseOfBolt(f io.ReaderAt, size int64) []span {
	order := binary.NativeEndian
	meta := bytesAt(f, size, span{0, boltMetaEnd})
	if meta == nil {
		return nil
	}

	bytesPerPage := int64(order.Uint32(meta[boltPageSize:]))
	// The meta pages are the first two. The newer one has the higher transaction id.
	other := bytesAt(f, size, span{bytesPerPage, boltMetaEnd})
	if other != nil && order.Uint64(other[boltTransaction:]) > order.Uint64(meta[boltTransaction:]) {
		meta = other
	}

	w := boltWalk{file: f, size: size, pages: []uint64{order.Uint64(meta[boltRoot:])}}
	seen := map[int64]bool{}
	for i := 0; i < min(len(w.pages), maxVisits); i++ {
		start := int64(w.pages[i]) * bytesPerPage
		header := bytesAt(f, size, span{start, boltHeader})
		if header != nil && !seen[start] {
			seen[start] = true
			w.visitPage(start, header)
		}
	}
	return w.inUse
}

// boltWalk is the state of a breadth-first walk through a bbolt file.
type boltWalk struct {
	file io.ReaderAt
	size int64
	// pages has the numbers of the pages that were found so far, in the order of their visits.
	pages []uint64
	inUse []span
}

// visitPage visits the elements of the page that begins at the offset start.
func (w *boltWalk) visitPage(start int64, header []byte) {
	order := binary.NativeEndian
	flags := order.Uint16(header[8:])
	count := int64(order.Uint16(header[10:]))
	at := start + boltHeader
	elements := bytesAt(w.file, w.size, span{at, count * boltElement})
	for element := range slices.Chunk(elements, boltElement) {
		switch flags {
		case boltBranch:
			child := order.Uint64(element[8:])
			w.pages = append(w.pages, child)
		case boltLeaf:
			w.visitLeafElement(at, element)
		}
		at += boltElement
	}
}

// visitLeafElement visits the element of a leaf that lies at the offset at.
func (w *boltWalk) visitLeafElement(at int64, element []byte) {
	order := binary.NativeEndian
	isBucket := order.Uint32(element)&boltBucket != 0
	// The element gives the position of its key relative to itself. The value follows the key.
	key := span{at + int64(order.Uint32(element[4:])), int64(order.Uint32(element[8:]))}
	value := span{key.offset + key.length, int64(order.Uint32(element[12:]))}
	if value.offset+value.length > w.size {
		return
	}
	if !isBucket {
		w.inUse = append(w.inUse, span{key.offset, key.length + value.length})
		return
	}

	root := bytesAt(w.file, w.size, span{value.offset, 8})
	if root != nil && order.Uint64(root) != 0 {
		// The bucket has pages of its own.
		w.pages = append(w.pages, order.Uint64(root))
		return
	}
	// The bucket is inline. Skip its header and the header of its page.
	const bucketHeader = 16
	const headers = bucketHeader + boltHeader
	if value.length > headers {
		w.inUse = append(w.inUse, span{value.offset + headers, value.length - headers})
	}
}

const (
	// The journal is a series of sectors of 512 bytes. A record fills one or more sectors, and
	// holds one blob, which is the data of one commit of the log. journalData is the number of the
	// blob's bytes in one sector. They are followed by a trailer with the record's sequence number
	// and the blob's length: sequence:8 blob-length:4 check:4.
	journalData = 496
	// journalRecords is how many of the latest records count as in use. Earlier ones have more
	// likely been copied to the bbolt file already.
	journalRecords = 4
)

// inUseOfJournal returns the blobs of the latest records, without their padding.
func inUseOfJournal(f io.ReaderAt, size int64) (spans []span) {
	// Both maps are keyed by a record's sequence number. records has the spans of the record's
	// blob, and seen counts the bytes of the blob that were found so far.
	records, seen := map[uint64][]span{}, map[uint64]int64{}
	for at := int64(0); at+sectorSize <= size; at += sectorSize {
		trailer := bytesAt(f, size, span{at + journalData, 12})
		if trailer == nil {
			break
		}
		sequence := binary.BigEndian.Uint64(trailer)
		length := int64(binary.BigEndian.Uint32(trailer[8:]))
		// A sector with the sequence number 0 holds no record.
		if left := length - seen[sequence]; sequence != 0 && left > 0 {
			records[sequence] = append(records[sequence], span{at, min(left, journalData)})
			seen[sequence] += journalData
		}
	}

	sequences := slices.Sorted(maps.Keys(records))
	for _, sequence := range sequences[max(len(sequences)-journalRecords, 0):] {
		spans = append(spans, records[sequence]...)
	}
	return spans
}

// The layout of a keyspace's file. It begins with two headers of treeHeader bytes each, and the
// nodes of its tree follow. A header has the number of its commit, and a ref to the root. A ref is
// a pointer to a node.
const (
	treeHeader           = 4096
	treeCommit, treeRoot = 9, 17 // offsets of those two in a header
	treeRef              = 16    // size of a ref: offset:8 length:4 CRC:4
	treeNodeHeader       = 3     // size of a node's header, level:1 count:2; offsets follow
)

// inUseOfTree returns the nodes of a keyspace's file that are reachable from the newer of its two
// headers.
func inUseOfTree(f io.ReaderAt, size int64) (spans []span) {
	order := binary.BigEndian
	headers := bytesAt(f, size, span{0, 2 * treeHeader})
	if headers == nil {
		return nil
	}
	if order.Uint64(headers[treeHeader+treeCommit:]) > order.Uint64(headers[treeCommit:]) {
		headers = headers[treeHeader:]
	}

	// Walk the tree breadth first. spans is also the queue of the walk.
	spans = appendTreeNode(spans, headers[treeRoot:], size)
	for i := 0; i < len(spans); i++ {
		// A node of level 0 is a leaf, which has no children.
		if level := bytesAt(f, size, span{spans[i].offset, 1}); level == nil || level[0] == 0 {
			continue
		}
		for _, ref := range childRefs(bytesAt(f, size, spans[i])) {
			spans = appendTreeNode(spans, ref, size)
		}
	}
	return spans
}

// appendTreeNode appends the node that ref points to, if it lies in a file of the given size.
func appendTreeNode(nodes []span, ref []byte, size int64) []span {
	order := binary.BigEndian
	node := span{int64(order.Uint64(ref)), int64(order.Uint32(ref[8:]))}
	inFile := node.offset >= 2*treeHeader && node.length <= size-node.offset
	if inFile && node.length > treeNodeHeader && len(nodes) < maxVisits {
		return append(nodes, node)
	}
	return nodes
}

// childRefs returns the refs of a branch's children. After its header, the branch has a table of
// offsets. Offset number e is where the e-th entry ends, and each entry ends with a child's ref.
func childRefs(branch []byte) (refs [][]byte) {
	if len(branch) < treeNodeHeader {
		return nil
	}
	const offsetSize = 4
	order := binary.BigEndian
	count := int(order.Uint16(branch[1:]))
	table := branch[treeNodeHeader:]
	for e := 1; e <= count && (e+1)*offsetSize <= len(table); e++ {
		end := int(order.Uint32(table[e*offsetSize:]))
		if end >= treeRef && end <= len(branch) {
			refs = append(refs, branch[end-treeRef:end])
		}
	}
	return refs
}
