package mvcc

import (
	"cmp"
	"encoding/binary"
	"math/bits"
	"slices"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/byteio"
)

const (
	// pairFraming is an upper bound for the protobuf tag and length before a pair (a key with its
	// value) in a response. responseTail is an upper bound for the fields that follow the pairs.
	// Both count towards the limit of a command's response, and so decide whether the command is
	// refused. They must never change, or replicas of different versions would decide differently.
	pairFraming  = 5
	responseTail = 32
	// A query's buffer grows by copying until the response has maxRegrown bytes. Beyond that, the
	// rest is only measured, and the query runs again with a buffer of the right size.
	maxRegrown = 1 << 20
	// maxLeaf is about the size of the largest leaf of the tree in the keyspace's file. Copying a
	// pair needs its leaf in memory.
	maxLeaf = 2 << 20
	// minSlots is the number of pairSlots that appendManyPairs may track without reserving memory
	// for them.
	minSlots = 4096
	// minSortedPairs is the number of pairs from which reading them in the order of the file saves
	// more than sorting them costs.
	minSortedPairs = 64
)

// responseBuilder is embedded in a draft, and holds the response that the draft is building. The
// file uses these words:
//   - A draft is the working copy of the keyspace's state on which a command or a query runs. Its
//     meter grants or denies the memory that it wants to allocate (see draft.reserve).
//   - A pair is a key with its value, stored in the protobuf encoding that a response needs. Most
//     of a large response consists of pairs.
//   - A hit is a key that a request has matched. It gives the size of the key's pair, and the
//     position of the record in the keyspace's file that holds the pair.
//
// A command is refused if its response is too long. So every replica must compute that length, even
// one that has no memory for the response itself. An operation therefore first measures what it
// would append, and calls reserveResponse, which asks the meter for the memory. If the meter denies
// it, the operation leaves its pairs out and only their length is counted. A command then takes
// effect without a response. A query runs a second time, with a buffer of the length that the first
// run has found.
type responseBuilder struct {
	// out is the current response. It lies at the start of a buffer, and later responses use the
	// rest of that buffer.
	out      []byte
	outLimit int // the greatest length that the response may have
	skipped  int // bytes that belong to the response, but were left out
	// exempt is how many bytes of the response, skipped or not, do not count towards outLimit. They
	// are the leases of keys without values, and the framing that those add (see keyPairSize).
	exempt int
}

// length returns the length of the current response, had nothing been left out.
func (d *draft) length() int { return len(d.out) + d.skipped }

// countedLength returns how much of the current response counts towards its limit.
func (d *draft) countedLength() int { return d.length() - d.exempt }

// beginResponse starts a response of at most limit bytes. It leaves room for the head, which
// endResponse fills in.
func (d *draft) beginResponse(limit int) {
	d.out = append(d.out, make([]byte, mvccwire.AnswerHead)...)
	d.outLimit = limit
	d.skipped = 0
	d.exempt = 0
}

// endResponse returns the current response. If err is a mvccwire.Refusal, the one-byte code of a
// refused request, it returns a response with only that code instead. It leaves the rest of the
// buffer to the next response.
//
// Every response begins with a head of AnswerHead bytes: one for the refusal, which is 0 if there
// is none, and eight for the revision.
func (d *draft) endResponse(err error) []byte {
	response := slices.Clip(d.out)
	if refusal, refused := err.(mvccwire.Refusal); refused {
		// A refusal gets its own memory, so that it does not keep a large buffer alive.
		response = make([]byte, mvccwire.AnswerHead)
		d.out = d.out[:0]
		response[0] = byte(refusal)
	}
	binary.BigEndian.PutUint64(response[1:], uint64(d.Revision))
	d.out = d.out[len(d.out):]
	return response
}

// encodedSize is the size of the items of a repeated field. For stored pairs, the size that counts
// towards the limit is a little higher than the encoded one, because it uses the bounds pairFraming
// and responseTail.
type encodedSize struct {
	bytes   int64 // as they are encoded
	counted int64 // as they count towards the limit
	exempt  int64 // the part of bytes that goes to responseBuilder.exempt
}

// fieldBytes returns the encoded length of a protobuf field with size bytes of content: one byte
// for a field number below 16, the length as a varint of 7 bits per byte, and the content. For a
// size of 200, that is 1 + 2 + 200.
func fieldBytes(size int64) int64 { return 1 + int64(bits.Len64(uint64(size)|1)+6)/7 + size }

// addPair adds a stored pair of the given size.
func (e *encodedSize) addPair(size int64) {
	e.bytes += fieldBytes(size)
	e.counted += size + pairFraming
}

// addField adds an item of a list that has no stored pairs. Such a list counts towards the limit
// with exactly its encoded length.
func (e *encodedSize) addField(size int) {
	e.bytes += fieldBytes(int64(size))
	e.counted = e.bytes
}

// addKeyPair adds a pair without its value. It counts towards the limit with the size counted.
func (e *encodedSize) addKeyPair(size, counted int64) {
	e.bytes += fieldBytes(size)
	e.counted += fieldBytes(counted)
	e.exempt = e.bytes - e.counted
}

// noPairs is the size of an empty list of stored pairs.
var noPairs = encodedSize{counted: responseTail}

// checkLimit returns an error if items of the size e would take the response over its limit.
func (d *draft) checkLimit(e encodedSize) error {
	if e.counted > 0 && e.counted > int64(d.outLimit-d.countedLength()) {
		return mvccwire.ErrAnswerTooLarge
	}
	return nil
}

// reserveResponse makes room for items of the given size, and reports whether the caller is to
// append them. If it reports false without an error, the items were only counted, in d.skipped.
// That happens if earlier items were left out, if a query's response is too large to be copied to a
// bigger buffer (maxRegrown), or if the meter denies the memory.
func (d *draft) reserveResponse(e encodedSize) (build bool, err error) {
	if err := d.checkLimit(e); err != nil {
		return false, err
	}
	if d.skipped > 0 || !d.makeRoom(e.bytes) {
		d.skip(e)
		return false, nil
	}
	d.exempt += int(e.exempt)
	return true, nil
}

// skip accounts for items of the size e that are left out of the response.
func (d *draft) skip(e encodedSize) {
	d.skipped += int(e.bytes)
	d.exempt += int(e.exempt)
}

// makeRoom reports whether the buffer can take that many more bytes, and grows it if need be.
func (d *draft) makeRoom(bytes int64) bool {
	needed := len(d.out) + int(bytes) + responseTail
	if bytes == 0 || needed <= cap(d.out) {
		return true
	}
	if d.isQuery && len(d.out) > maxRegrown {
		return false // the rest is only measured, and the query runs again
	}
	// A transaction puts a few bytes around the response of each operation, so leave some to spare.
	withSpare := needed + needed/128
	doubled := min(2*len(d.out), d.outLimit)
	return d.grow(max(withSpare, doubled))
}

// grow moves the response to a buffer of that size, if the meter allows it. It also reserves memory
// for the leaf from which a pair is copied.
func (d *draft) grow(size int) bool {
	if !d.reserve(int64(size + min(size, maxLeaf))) {
		return false
	}
	d.out = byteio.AppendLarge(make([]byte, 0, size), d.out)
	return true
}

// appendList appends items as a repeated field. It iterates over them twice, to measure and
// to copy.
func (d *draft) appendList(field int, items func(yield func([]byte) bool)) error {
	var e encodedSize
	for item := range items {
		e.addField(len(item))
	}
	build, err := d.reserveResponse(e)
	if build {
		for item := range items {
			d.out = mvccwire.AppendBytes(d.out, field, item)
		}
	}
	return err
}

// appendPairs appends the stored pairs of hits as a repeated field. If they exceed the limit, or
// there is no memory for them, it reads none of them from the file.
func (d *draft) appendPairs(field int, hits []hit) error {
	e := noPairs
	for i := range hits {
		e.addPair(hits[i].size)
	}

	build, err := d.reserveResponse(e)
	switch {
	case !build:
		// The pairs are left out.
	case e.counted > chunkBytes/2:
		// The pairs take more than half a megabyte, and would push everything else out of the cache
		// of the file. peekRecord reads them without adding them to the cache.
		d.appendManyPairs(field, len(hits), slices.Values(hits), d.peekRecord)
	case len(hits) >= minSortedPairs:
		d.appendManyPairs(field, len(hits), slices.Values(hits), d.record)
	default:
		for i := range hits {
			d.out = mvccwire.AppendBytes(d.out, field, d.record(hits[i].position).pair)
		}
	}
	return err
}

// pairSlot is the place in a response where a stored pair belongs. position says where the pair is
// in the keyspace's history (a revision, and the number of the change within it), and at is the
// offset in the response.
type pairSlot struct {
	position
	at int
}

// slotBytes is the size of a pairSlot in memory.
const slotBytes = 24

// appendManyPairs appends count pairs for which reserveResponse has made room. The hits come in the
// order of the response, but their records lie in the file in the order of their revisions. So it
// leaves an empty slot for each pair, and then fills the slots in the order of the file. It gets
// each record by calling read. If there is memory to track all slots, it reads no part of the file
// twice.
func (d *draft) appendManyPairs(field, count int, hits func(yield func(hit) bool), read func(position) record) {
	// Each pairSlot takes memory. Ask for enough for all pairs, and while that is denied, for a
	// quarter as many. From here on, count is the number of slots in one batch: whenever that many
	// are waiting, fillSlots copies their pairs into the response.
	for count > minSlots && !d.reserve(int64(count)*slotBytes+maxLeaf) {
		count /= 4
	}
	slots := make([]pairSlot, 0, count)
	for h := range hits {
		d.out = mvccwire.AppendLength(d.out, field, int(h.size))
		slots = append(slots, pairSlot{h.position, len(d.out)})
		d.out = d.out[:len(d.out)+int(h.size)]
		if len(slots) == cap(slots) {
			d.fillSlots(slots, read)
			slots = slots[:0]
		}
	}
	d.fillSlots(slots, read)
}

// fillSlots copies the pair of each slot into the response, in the order of the file. It stops once
// a read of the file has failed.
func (d *draft) fillSlots(slots []pairSlot, read func(position) record) {
	slices.SortFunc(slots, func(a, b pairSlot) int {
		return cmp.Or(cmp.Compare(a.revision, b.revision), cmp.Compare(a.sub, b.sub))
	})
	for i := 0; i < len(slots) && d.data.Err == nil; i++ {
		copy(d.out[slots[i].at:], read(slots[i].position).pair)
	}
}
