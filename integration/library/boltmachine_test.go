//go:build integration

package library_test

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"time"

	"go.etcd.io/bbolt"

	"flotilla"
)

// blobs is a Durable machine on bbolt that has StateSize. A command is a key of eight bytes and its
// value, so a repeat does no harm. The bucket's sequence is the applied index.
type blobs struct{ db *bbolt.DB }

var blobBucket = []byte("blobs")

func openBlobs(path string) (*blobs, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: time.Second, InitialMmapSize: 1<<31 - 1})
	if err != nil {
		return nil, err
	}
	db.AllocSize = 64 << 10
	return &blobs{db}, nil
}

// blobCommand returns the command that stores blob number i, of size bytes with its key.
func blobCommand(i, size int) []byte {
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], uint64(i))
	command := make([]byte, size)
	_, _ = rand.NewChaCha8(seed).Read(command) // it never fails
	copy(command, seed[:8])
	return command
}

// blobSummary is the answer to a query after the blobs 0 to n-1 were stored.
func blobSummary(n, size int) string {
	sum := crc32.NewIEEE()
	for i := range n {
		sum.Write(blobCommand(i, size))
	}
	return fmt.Sprint(n, sum.Sum32())
}

// view calls f with the bucket, unless there is none.
func (m *blobs) view(f func(*bbolt.Bucket) error) error {
	return m.db.View(func(tx *bbolt.Tx) error {
		if b := tx.Bucket(blobBucket); b != nil {
			return f(b)
		}
		return nil
	})
}

func (m *blobs) Applied() (at flotilla.Index) {
	_ = m.view(func(b *bbolt.Bucket) error {
		at = flotilla.Index(b.Sequence())
		return nil
	})
	return at
}

func (m *blobs) HasState() bool { return m.StateSize() > 0 }

func (m *blobs) StateSize() (size int64) {
	_ = m.view(func(b *bbolt.Bucket) error {
		size = b.Tx().Size()
		return nil
	})
	return size
}

func (m *blobs) Apply(batch []flotilla.Command) ([][]byte, error) {
	return nil, m.db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(blobBucket)
		if err != nil {
			return err
		}
		for _, c := range batch {
			err = errors.Join(err, b.Put(c.Data[:8], c.Data[8:]))
		}
		return errors.Join(err, b.SetSequence(uint64(batch[len(batch)-1].Index)))
	})
}

func (m *blobs) Query(request []byte) ([]byte, error) { return m.QueryConcurrent(request) }

// QueryConcurrent returns the number of blobs and a checksum of all.
func (m *blobs) QueryConcurrent([]byte) ([]byte, error) {
	n, sum := 0, crc32.NewIEEE()
	err := m.view(func(b *bbolt.Bucket) error {
		return b.ForEach(func(k, v []byte) error {
			n++
			sum.Write(k)
			sum.Write(v)
			return nil
		})
	})
	return fmt.Append(nil, n, sum.Sum32()), err
}

func (m *blobs) Close() error { return m.db.Update(eraseBlobs) }

func eraseBlobs(tx *bbolt.Tx) error {
	if tx.Bucket(blobBucket) == nil {
		return nil
	}
	return tx.DeleteBucket(blobBucket)
}

func (m *blobs) Freeze() (flotilla.Frozen, error) {
	tx, err := m.db.Begin(false)
	return frozenBlobs{tx}, err
}

type frozenBlobs struct{ tx *bbolt.Tx }

func (f frozenBlobs) Close() error { return f.tx.Rollback() }

// WriteTo writes each blob after its length, and at the end a length of 0.
func (f frozenBlobs) WriteTo(w io.Writer) (written int64, err error) {
	var record []byte
	write := func(k, v []byte) error {
		record = binary.AppendUvarint(record[:0], uint64(len(k)+len(v)))
		record = append(append(record, k...), v...)
		n, err := w.Write(record)
		written += int64(n)
		return err
	}
	if b := f.tx.Bucket(blobBucket); b != nil {
		err = b.ForEach(write)
	}
	if err == nil {
		err = write(nil, nil)
	}
	return written, err
}

func (m *blobs) Restore(at flotilla.Index, state io.Reader) error {
	r := bufio.NewReader(state)
	return m.db.Update(func(tx *bbolt.Tx) error {
		if err := eraseBlobs(tx); err != nil {
			return err
		}
		b, err := tx.CreateBucket(blobBucket)
		if err != nil {
			return err
		}
		for {
			size, err := binary.ReadUvarint(r)
			if err != nil {
				return err
			}
			if size == 0 {
				break
			}
			blob := make([]byte, size)
			if _, err := io.ReadFull(r, blob); err != nil {
				return err
			}
			if err := b.Put(blob[:8], blob[8:]); err != nil {
				return err
			}
		}

		if _, err := r.ReadByte(); err != io.EOF {
			return errors.Join(errors.New("the state goes on"), err)
		}
		return b.SetSequence(uint64(at))
	})
}
