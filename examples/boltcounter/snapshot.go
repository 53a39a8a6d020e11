package boltcounter

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"go.etcd.io/bbolt"

	"flotilla"
)

// pair is one line of a snapshot. The last line has only End, so that a snapshot which is cut off
// can be distinguished from a complete one.
type pair struct {
	Key, Value []byte
	End        bool `json:",omitempty"`
}

// StateSize spares the node a copy of the counters at each snapshot. An estimate is enough, so it
// returns the size of the file, in which only one group has data. Counting the bucket's pages would
// take too long.
func (m *Machine) StateSize() (size int64) {
	// View fails only if the file is closed, and then Freeze fails too.
	_ = m.db.View(func(tx *bbolt.Tx) error {
		if tx.Bucket(m.bucket) != nil {
			size = tx.Size()
		}
		return nil
	})
	return size
}

// Freeze returns the current state for a snapshot. It begins a read transaction, whose view later
// commands do not change. The state must be durable when Freeze returns, and it is, because all
// earlier transactions are on disk already.
func (m *Machine) Freeze() (flotilla.Frozen, error) {
	tx, err := m.db.Begin(false)
	if err != nil {
		return nil, err
	}
	return frozen{tx, m.bucket}, nil
}

type frozen struct {
	tx     *bbolt.Tx
	bucket []byte
}

func (f frozen) WriteTo(w io.Writer) (int64, error) {
	return writePairs(w, "", f.tx.Bucket(f.bucket))
}

func (f frozen) Close() error { return f.tx.Rollback() }

// writePairs writes a snapshot of b, which may be nil, with prefix before each key. A copy of the
// file would not do, because its pages differ between replicas.
func writePairs(w io.Writer, prefix string, b *bbolt.Bucket) (written int64, err error) {
	write := func(p pair) error {
		line, err := json.Marshal(p)
		if err != nil {
			return err
		}
		n, err := w.Write(append(line, '\n'))
		written += int64(n)
		return err
	}
	if b != nil {
		err = b.ForEach(func(k, v []byte) error {
			return write(pair{Key: append([]byte(prefix), k...), Value: v})
		})
	}
	if err == nil {
		err = write(pair{End: true})
	}
	return written, err
}

// Restore replaces state and index in one transaction, so an error or a crash changes nothing.
// bbolt holds a transaction in memory. For a state that is too large for that, see package
// kv/ledger.
func (m *Machine) Restore(at flotilla.Index, state io.Reader) error {
	return m.db.Update(func(tx *bbolt.Tx) error {
		if err := m.erase(tx); err != nil {
			return err
		}
		b, err := tx.CreateBucket(m.bucket)
		if err != nil {
			return err
		}
		// The bucket's sequence number stores the index of the last applied entry.
		return errors.Join(readPairs(state, b), b.SetSequence(uint64(at)))
	})
}

func readPairs(state io.Reader, b *bbolt.Bucket) error {
	lines := json.NewDecoder(state)
	for {
		var p pair
		if err := lines.Decode(&p); err != nil {
			return fmt.Errorf("read a snapshot: %w", err)
		}
		if p.End {
			break
		}
		if len(p.Value) != 8 {
			return fmt.Errorf("the value of %q is no number", p.Key)
		}
		if err := b.Put(p.Key, p.Value); err != nil {
			return err
		}
	}

	// Read on to the end, because the reader confirms the snapshot's checksums only there.
	if _, err := lines.Token(); err != io.EOF { // only io.EOF says that the checksums were right
		return errors.Join(errors.New("the snapshot does not end after its last line"), err)
	}
	return nil
}
