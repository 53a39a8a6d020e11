// Package templist keeps a list that may not fit in memory in a temporary file.
package templist

import (
	"bufio"
	"errors"
	"io"
	"iter"
	"math"
	"os"

	"github.com/vmihailenco/msgpack/v5"
)

// List is a list of values whose exported fields msgpack can encode. It is not safe for concurrent
// use.
type List[T any] struct {
	file     *os.File
	buffered *bufio.Writer
	encoder  *msgpack.Encoder
	count    int
}

// New returns an empty list in dir, or in the system's temporary directory if dir is empty. Only
// this user can read its file. It must be closed.
func New[T any](dir string) (*List[T], error) {
	file, err := os.CreateTemp(dir, "flotilla-list-")
	if err != nil {
		return nil, err
	}
	// Unlink the file now, so that a killed process leaves nothing.
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	l := &List[T]{file: file, buffered: bufio.NewWriter(file)}
	l.encoder = msgpack.NewEncoder(l.buffered)
	l.encoder.UseArrayEncodedStructs(true)
	l.encoder.UseCompactInts(true)
	return l, nil
}

// Add appends a copy of v. After an error the list must only be closed.
func (l *List[T]) Add(v T) error {
	l.count++
	return l.encoder.Encode(&v)
}

// Flush writes what Add has buffered. All does so too, so Flush only finds a full disk earlier.
func (l *List[T]) Flush() error { return l.buffered.Flush() }

// All yields the values in the order in which they were added. It can be called repeatedly.
func (l *List[T]) All() iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		err := l.Flush()
		decoder := msgpack.NewDecoder(bufio.NewReader(io.NewSectionReader(l.file, 0, math.MaxInt64)))
		for range l.count {
			var v T
			if err == nil {
				err = decoder.Decode(&v)
			}
			if !yield(v, err) || err != nil {
				return
			}
		}
	}
}

// Position returns the place that the next added value will have, for At.
func (l *List[T]) Position() (int64, error) {
	written, err := l.file.Seek(0, io.SeekCurrent)
	return written + int64(l.buffered.Buffered()), err
}

// At returns the value that was added at a position.
func (l *List[T]) At(position int64) (v T, _ error) {
	if err := l.Flush(); err != nil {
		return v, err
	}
	err := msgpack.NewDecoder(io.NewSectionReader(l.file, position, math.MaxInt64-position)).Decode(&v)
	return v, err
}

// Close frees the list's disk space.
func (l *List[T]) Close() error { return l.file.Close() }
