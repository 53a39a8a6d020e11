package records

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"io"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// ParentHash is 16 bytes at the start of a section that tie it to its group's history. The bytes
// have one of three meanings. They do not say which, so a reader must know the kind of section:
//
//	section             meaning                         made by                 read by
//	base or changes     hash of a command               ParentHashOf            comparing
//	catalog's snapshot  index of the previous catalog   ParentHashAfterCatalog  PreviousCatalog
//	other snapshot      index and term of last command  ParentHashOfSnapshot    LastCommand
//
// The rest of this comment is about keyspaces. Two diverging histories of a keyspace can end up in
// one backup, and the hash lets a restore notice that it is about to mix them. It is the hash of
// the last command in one log entry:
//
//   - For a section with the commands of the entries 101 to 200, it is entry 100.
//   - For a base that was taken at entry 100, it is entry 100 too.
//
// A restore compares a section's parent hash with the hash at the end of what it read before.
//
// The hash covers the command's index, term and data, and the data includes a timestamp. So two
// histories have equal hashes only before they diverge. The zero hash means unknown. It occurs if
// the entry contains no command, if the entry had already been removed from the log, or if version
// 0.3 wrote the section.
type ParentHash [16]byte

// parentHashHeader begins a skippable zstd frame that holds a parent hash. It consists of the magic
// number of such a frame, and the length 16. Decoders ignore such frames, so version 0.3 can read
// sections that have one.
const parentHashHeader = "\x50\x2a\x4d\x18\x10\x00\x00\x00"

// ParentHashOf returns the hash of c. A command with index 0 stands for none, and has the
// zero hash.
func ParentHashOf(c multiraft.Command) ParentHash {
	if c.Index == 0 {
		return ParentHash{}
	}
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(c.Index)), uint64(c.Term)))
	h.Write(c.Data)
	return ParentHash(h.Sum(nil))
}

// ParentHashAfterCatalog returns the parent hash of a catalog that follows the one at index.
func ParentHashAfterCatalog(index wire.Index) (hash ParentHash) {
	binary.BigEndian.PutUint64(hash[:], uint64(index))
	return hash
}

// PreviousCatalog is the reverse of ParentHashAfterCatalog.
func (hash ParentHash) PreviousCatalog() wire.Index {
	return wire.Index(binary.BigEndian.Uint64(hash[:]))
}

// ParentHashOfSnapshot returns the parent hash of a snapshot that ends with the command last, in a
// group that is neither a keyspace nor group 0.
func ParentHashOfSnapshot(last CommandID) (hash ParentHash) {
	binary.BigEndian.PutUint64(hash[:8], uint64(last.Index))
	binary.BigEndian.PutUint64(hash[8:], uint64(last.Term))
	return hash
}

// LastCommand is the reverse of ParentHashOfSnapshot.
func (hash ParentHash) LastCommand() CommandID {
	return CommandID{
		Index: wire.Index(binary.BigEndian.Uint64(hash[:8])),
		Term:  wire.Term(binary.BigEndian.Uint64(hash[8:])),
	}
}

// frame returns the zstd frame with which a section with this parent hash begins. The zero hash has
// no frame.
func (hash ParentHash) frame() []byte {
	if hash == (ParentHash{}) {
		return nil
	}
	return append([]byte(parentHashHeader), hash[:]...)
}

// peekParentHash returns the parent hash at the beginning of a section, and leaves it there for the
// decoder to skip.
func peekParentHash(r *bufio.Reader) (hash ParentHash) {
	b, err := r.Peek(len(parentHashHeader) + len(hash))
	if err == nil && string(b[:len(parentHashHeader)]) == parentHashHeader {
		return ParentHash(b[len(parentHashHeader):])
	}
	return hash
}

// sectionContent is the decompressed content of a section, with its parent hash attached. decode
// passes it on as an io.Reader, and ParentHashIn gets the hash back.
type sectionContent struct {
	io.Reader
	parentHash ParentHash
}

// ParentHashIn returns the parent hash of the section that content reads. content must be the very
// reader that this package passed to the caller's callback, because the hash is found by a type
// assertion. Any other reader, even a wrapper of the right one, gives the zero hash.
func ParentHashIn(content io.Reader) ParentHash {
	hash, _ := content.(sectionContent)
	return hash.parentHash
}
