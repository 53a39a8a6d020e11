package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"flotilla/catalog"
	"flotilla/internal/format/record"
	"flotilla/internal/replica/guard"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

const (
	// magic ends every object. Its last byte is the format.
	magic = "FLBK\x01"
	// trailerBytes is what follows the index: its SHA-256, its length, and magic.
	trailerBytes = sha256.Size + 4 + len(magic)
	// maxIndexBytes bounds an index. tailBytes is how much of an object's end is fetched first,
	// which usually includes the whole index.
	maxIndexBytes = 64 << 20
	tailBytes     = 128 << 10
	// window is the memory that decompressing a section may take.
	window = 4 << 20
)

var codec = record.Codec{Limits: record.Limits{
	// The limits are the same as in the catalog.
	"name":       63,
	"text":       512,
	"seconds":    catalog.Never,
	"recipients": catalog.MaxRecipients,
	"recipient":  4 << 10,
}}

// kind says what a section holds. A section is one unit of data in an object of the backup (see
// objectWriter). The numbers never change.
type kind uint8

const (
	// kindBase is a keyspace's state, and kindChanges its commands.
	kindBase kind = iota + 1
	kindChanges
	// kindSnapshot is the export of a group that is not a keyspace.
	kindSnapshot
	// kindEnded holds nothing. It says that the group was found deleted.
	kindEnded
	// kindBegan holds nothing. Its extent keeps the time and the revision of the group's first
	// base, after the retention has removed that base.
	kindBegan
	// kindInventory is a part of the inventory, the stored list of the objects that the newest
	// states need. It belongs to no group.
	kindInventory
)

// extent says which part of a group's history a section or an object has.
type extent struct {
	Kind  kind
	Group wire.GroupID
	// Name is the name under which a keyspace was first shipped. It is empty for other groups.
	Name string `max:"name"`
	// Changes have the commands after From, up to To. A base or a snapshot is the state at To.
	From, To wire.Index
	// Revision is the keyspace's revision at To. For changes that were cut off at a size limit, it
	// may be a little lower.
	Revision int64
	// First and Last are the times of the first and the last command, or both that of the state, in
	// Unix milliseconds. In a group's first base, First is the earliest time at which the group can
	// have got its name.
	First, Last int64
}

// section is an entry of an object's index. Sum is the SHA-256 of its Length stored bytes.
type section struct {
	Extent    extent
	Encrypted bool
	Length    int64
	Sum       [32]byte
}

// index lists the sections of an object in their order.
type index struct {
	Cluster  wire.ClusterID
	Sections []section
}

// ObjectError says that an object cannot be used: it is damaged, missing, of another cluster, or
// encrypted to another key.
type ObjectError struct {
	Key string
	Err error
}

// Error names the object and what is wrong with it.
func (e *ObjectError) Error() string { return fmt.Sprintf("object %s: %v", e.Key, e.Err) }

// Unwrap returns the cause.
func (e *ObjectError) Unwrap() error { return e.Err }

// The causes of an ObjectError, beside bucket.ErrMissing.
var (
	ErrDamaged = errors.New("it is damaged")
	ErrForeign = errors.New("it does not belong here")
	ErrKey     = errors.New("it is encrypted, and no private key that was given opens it")
)

var (
	// One encoder serves all small sections, because making one costs more than compressing them.
	smallEncoder = sync.OnceValue(func() *zstd.Encoder { return newEncoder(nil) })
	decoders     sync.Pool
)

func newEncoder(w io.Writer) *zstd.Encoder {
	e, _ := zstd.NewWriter(
		w,
		zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(window),
		zstd.WithZeroFrames(true),
	) // Only a wrong option makes NewWriter fail.
	return e
}

// objectWriter writes an object of the backup, which is laid out as:
//
//	section ... | index | SHA-256 of the index | length of the index (4 bytes) | magic
//
// Each section is compressed, and optionally encrypted, on its own. The index is never encrypted,
// so nodes can list and move sections without a private key. After an error the output is unusable.
type objectWriter struct {
	out        io.Writer
	recipients []age.Recipient
	index      index
}

// add appends a section with the content that write writes. parent, unless zero, is stored before
// the compressed content. It is a hash of the command that the section follows, by which a restore
// checks that two sections belong to the same history.
func (w *objectWriter) add(e extent, parent parentHash, write func(io.Writer) error) error {
	return w.encodeSection(e, func(out io.Writer) error {
		if _, err := io.Copy(out, bytes.NewReader(parent.frame())); err != nil {
			return err
		}
		compressed := newEncoder(out)
		return errors.Join(write(compressed), compressed.Close())
	})
}

// addSmall is add for content that is in memory.
func (w *objectWriter) addSmall(e extent, parent parentHash, content []byte) error {
	return w.encodeSection(e, func(out io.Writer) error {
		_, err := out.Write(smallEncoder().EncodeAll(content, parent.frame()))
		return err
	})
}

func (w *objectWriter) encodeSection(e extent, write func(io.Writer) error) error {
	sum := sha256.New()
	stored := &byteio.CountingWriter{To: io.MultiWriter(w.out, sum)}
	if len(w.recipients) == 0 {
		if err := write(stored); err != nil {
			return err
		}
	} else {
		encrypted, err := age.Encrypt(stored, w.recipients...)
		if err != nil {
			return err
		}
		if err := cmp.Or(write(encrypted), encrypted.Close()); err != nil {
			return err
		}
	}
	w.index.Sections = append(w.index.Sections, section{e, len(w.recipients) > 0, stored.N, [32]byte(sum.Sum(nil))})
	return nil
}

// addEncoded appends a section of another object as it is stored.
func (w *objectWriter) addEncoded(s section, stored io.Reader) error {
	w.index.Sections = append(w.index.Sections, s)
	_, err := io.CopyN(w.out, stored, s.Length)
	return err
}

// close writes the index.
func (w *objectWriter) close() error {
	b := codec.Marshal(&w.index)
	sum := sha256.Sum256(b)
	length := uint32(len(b))
	b = append(b, sum[:]...)
	b = binary.BigEndian.AppendUint32(b, length)
	b = append(b, magic...)
	_, err := w.out.Write(b)
	return err
}

// putObject streams the object that fill writes to the bucket. If fill fails, nothing is stored.
func putObject(ctx context.Context, b bucket.Bucket, key string, w objectWriter, fill func(*objectWriter) error) error {
	from, to := io.Pipe()
	var filling sync.WaitGroup
	defer filling.Wait()
	defer from.Close()
	filling.Go(func() {
		w.out = to
		err := guard.Catch(func() error { return fill(&w) })
		if err == nil {
			err = guard.Catch(w.close)
		}
		to.CloseWithError(err)
	})
	return b.Put(ctx, key, from)
}

// locatedSection is a section with its offset in an object.
type locatedSection struct {
	section
	offset int64
}

// readIndex returns the sections of an object of size bytes. It calls read to fetch parts of
// the object.
func readIndex(
	cluster wire.ClusterID,
	size int64,
	read func(offset, length int64) ([]byte, error),
) ([]locatedSection, error) {
	if size < int64(trailerBytes) {
		return nil, fmt.Errorf("%w: it has only %d bytes", ErrDamaged, size)
	}
	tail, err := read(size-min(size, tailBytes), min(size, tailBytes))
	if err != nil {
		return nil, err
	}

	trailer := tail[len(tail)-trailerBytes:]
	length := int64(binary.BigEndian.Uint32(trailer[sha256.Size:]))
	ending := string(trailer[sha256.Size+4:])
	switch {
	case ending != magic && ending[:4] == magic[:4]:
		return nil, fmt.Errorf("%w, or is of format %d, which needs a later version of flotilla", ErrDamaged, ending[4])
	case ending != magic || length == 0 || length > min(size-int64(trailerBytes), maxIndexBytes):
		return nil, fmt.Errorf("%w, or is truncated, or is not a backup object", ErrDamaged)
	}

	start := size - int64(trailerBytes) - length
	body := tail[:len(tail)-trailerBytes]
	if length <= int64(len(body)) {
		body = body[int64(len(body))-length:]
	} else {
		body, err = read(start, length)
		if err != nil {
			return nil, err
		}
	}

	var x index
	if sha256.Sum256(body) != [32]byte(trailer) || codec.Unmarshal(body, &x) != nil {
		return nil, fmt.Errorf("%w: its index fails its checksum", ErrDamaged)
	}
	if x.Cluster != cluster {
		return nil, fmt.Errorf("%w: it belongs to cluster %s", ErrForeign, x.Cluster)
	}

	sections := make([]locatedSection, len(x.Sections))
	offset := int64(0)
	for i, s := range x.Sections {
		sections[i] = locatedSection{s, offset}
		// The sections must fill the object exactly up to start, where the index begins. min keeps
		// a wrong length from overflowing the offset.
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

// fetch returns exactly length bytes of an object.
func fetch(ctx context.Context, b bucket.Bucket, key string, offset, length int64) ([]byte, error) {
	body, err := b.Get(ctx, key, offset, length)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	content := make([]byte, length)
	if _, err := io.ReadFull(body, content); err != nil {
		return nil, fmt.Errorf("read %d bytes at %d: %w", length, offset, err)
	}
	return content, nil
}

// watchedReader keeps the error of its reader, so that a broken connection is not taken for damage.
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

// decodeSection passes the content of a section to use. The checksum is known only afterwards, so
// whatever use has done is valid only if the result is nil. A failed checksum is reported in
// preference to an error of use, because the damage may have caused that error.
func decodeSection(s section, stored io.Reader, identities []age.Identity, use func(io.Reader) error) error {
	sum := sha256.New()
	source := &watchedReader{r: io.LimitReader(stored, s.Length)}
	summed := io.TeeReader(source, sum)
	err := decode(summed, s.Encrypted, identities, use)
	if errors.Is(err, context.Canceled) {
		return err
	}
	// Read what use has left, so that the checksum covers the whole section.
	_, _ = io.Copy(io.Discard, summed)
	if source.err != nil {
		return source.err
	}
	if !bytes.Equal(sum.Sum(nil), s.Sum[:]) {
		return fmt.Errorf("%w: a section fails its checksum", ErrDamaged)
	}
	return err
}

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
		d, _ = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(2*maxPackBytes))
	}
	defer decoders.Put(d)

	compressed := bufio.NewReader(r)
	parent := peekParentHash(compressed)
	if err := d.Reset(compressed); err != nil {
		return err
	}
	return use(sectionContent{d, parent})
}
