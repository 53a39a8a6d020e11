package records

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"flotilla/raft/wire"
)

const (
	// magic ends every object. Its last byte is the version of the format.
	magic = "FLBK\x01"
	// TrailerBytes is the size of the trailer: the index's SHA-256, the index's length, and magic.
	TrailerBytes = sha256.Size + 4 + len(magic)
	// MaxIndexBytes bounds an index. TailBytes is how much of an object's end is fetched first,
	// which usually includes the whole index.
	MaxIndexBytes = 64 << 20
	TailBytes     = 128 << 10
	// window is the size of zstd's window when a section is compressed. Decompressing the section
	// takes about that much memory.
	window = 4 << 20
)

// MaxPackBytes bounds the content of a pack, and so the memory of a round.
const MaxPackBytes = 16 << 20

// The reasons why an object cannot be decoded.
var (
	ErrDamaged = errors.New("it is damaged")
	ErrForeign = errors.New("it does not belong here")
	ErrKey     = errors.New("it is encrypted, and no private key that was given opens it")
)

// Section is an entry of an object's index. Length is the size of the section as it is stored, and
// Sum is the SHA-256 of those bytes.
type Section struct {
	Extent    Extent
	Encrypted bool
	Length    int64
	Sum       [32]byte
}

// Index lists the sections of an object in their order.
type Index struct {
	Cluster  wire.ClusterID
	Sections []Section
}

// LocatedSection is a section with its offset in an object.
type LocatedSection struct {
	Section
	Offset int64
}

// ReadIndex returns the sections of an object of size bytes. It calls read to fetch parts of
// the object.
func ReadIndex(
	cluster wire.ClusterID,
	size int64,
	read func(offset, length int64) ([]byte, error),
) ([]LocatedSection, error) {
	if size < int64(TrailerBytes) {
		return nil, fmt.Errorf("%w: it has only %d bytes", ErrDamaged, size)
	}
	tail, err := read(size-min(size, TailBytes), min(size, TailBytes))
	if err != nil {
		return nil, err
	}

	trailer := tail[len(tail)-TrailerBytes:]
	length, err := indexLength(trailer, size)
	if err != nil {
		return nil, err
	}

	start := size - int64(TrailerBytes) - length
	// The index usually lies within the tail that was read. Otherwise fetch it separately.
	body := tail[:len(tail)-TrailerBytes]
	if length <= int64(len(body)) {
		body = body[int64(len(body))-length:]
	} else {
		body, err = read(start, length)
		if err != nil {
			return nil, err
		}
	}

	var x Index
	if sha256.Sum256(body) != [32]byte(trailer) || codec.Unmarshal(body, &x) != nil {
		return nil, fmt.Errorf("%w: its index fails its checksum", ErrDamaged)
	}
	if x.Cluster != cluster {
		return nil, fmt.Errorf("%w: it belongs to cluster %s", ErrForeign, x.Cluster)
	}
	return x.locate(start, size)
}

// indexLength checks the trailer of an object of size bytes, and returns the length of its index.
func indexLength(trailer []byte, size int64) (int64, error) {
	length := int64(binary.BigEndian.Uint32(trailer[sha256.Size:]))
	ending := string(trailer[sha256.Size+4:])
	const versionAt = len(magic) - 1
	otherVersion := ending != magic && ending[:versionAt] == magic[:versionAt]
	lengthFits := length > 0 && length <= min(size-int64(TrailerBytes), MaxIndexBytes)
	switch {
	case otherVersion:
		return 0, fmt.Errorf("%w, or is of format %d, which needs a later version of flotilla",
			ErrDamaged, ending[versionAt])
	case ending != magic || !lengthFits:
		return 0, fmt.Errorf("%w, or is truncated, or is not a backup object", ErrDamaged)
	}
	return length, nil
}

// locate returns the sections with their offsets in an object of size bytes. The sections must fill
// the object exactly up to start, where the index begins.
func (x *Index) locate(start, size int64) ([]LocatedSection, error) {
	sections := make([]LocatedSection, len(x.Sections))
	offset := int64(0)
	for i, s := range x.Sections {
		sections[i] = LocatedSection{s, offset}
		// min keeps a wrong length from overflowing the offset.
		offset += min(s.Length, size)
		if s.Length == 0 || offset > start {
			break
		}
	}
	if offset != start {
		return nil, fmt.Errorf("%w: it is not as long as its index says", ErrDamaged)
	}
	return sections, nil
}

// watchedReader records the error of the reader that it wraps. So a broken connection can be told
// from damaged data, however the decoder reports it.
type watchedReader struct {
	r   io.Reader
	err error
}

// Read implements io.Reader.
func (w *watchedReader) Read(b []byte) (int, error) {
	n, err := w.r.Read(b)
	if err != nil && err != io.EOF {
		w.err = err
	}
	return n, err
}

// DecodeSection decrypts and decompresses the section s, and passes its content to the function
// use. The checksum can be verified only after that. So whatever use produced is valid only if
// DecodeSection returns nil. A failed checksum is reported in preference to an error from use,
// because the damage may have caused that error.
func DecodeSection(s Section, stored io.Reader, identities []age.Identity, use func(io.Reader) error) error {
	sum := sha256.New()
	source := &watchedReader{r: io.LimitReader(stored, s.Length)}
	summed := io.TeeReader(source, sum)
	err := decode(summed, s.Encrypted, identities, use)
	if errors.Is(err, context.Canceled) {
		return err
	}
	// Read the rest, which use may have left unread, so that the checksum covers the whole section.
	_, _ = io.Copy(io.Discard, summed)
	if source.err != nil {
		return source.err
	}
	if !bytes.Equal(sum.Sum(nil), s.Sum[:]) {
		return fmt.Errorf("%w: a section fails its checksum", ErrDamaged)
	}
	return err
}

// decoders holds the idle decoders of zstd.
var decoders sync.Pool

func decode(r io.Reader, encrypted bool, identities []age.Identity, use func(io.Reader) error) (err error) {
	if encrypted {
		if len(identities) == 0 {
			return ErrKey
		}
		r, err = age.Decrypt(r, identities...)
		if errors.As(err, new(*age.NoIdentityMatchError)) {
			return ErrKey
		} else if err != nil {
			return err
		}
	}

	d, pooled := decoders.Get().(*zstd.Decoder)
	if !pooled {
		// Only a wrong option makes NewReader fail.
		d, _ = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(2*MaxPackBytes))
	}
	defer decoders.Put(d)

	compressed := bufio.NewReader(r)
	parent := peekParentHash(compressed)
	if err := d.Reset(compressed); err != nil {
		return err
	}
	return use(sectionContent{d, parent})
}
