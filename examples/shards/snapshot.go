package main

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"io"

	"go.etcd.io/bbolt"

	"flotilla"
)

// Freeze begins a read transaction, whose view later commands do not change. The state must be
// durable when Freeze returns, and it is, because each Apply has synced the file.
func (m *machine) Freeze() (flotilla.Frozen, error) {
	tx, err := m.db.Begin(false)
	if err != nil {
		return nil, err
	}
	return frozen{tx}, nil
}

var _ flotilla.Comparable = (*machine)(nil)

// FreezeToCompare lets the replicas check each other, by a hash of what a snapshot would contain.
func (m *machine) FreezeToCompare() (flotilla.Frozen, string, error) {
	state, err := m.Freeze()
	return state, "records 1", err
}

type frozen struct{ tx *bbolt.Tx }

// WriteTo writes the records in the order of their keys, and then an empty one to mark the end. A
// copy of the file would not do, because its pages differ between replicas.
func (f frozen) WriteTo(w io.Writer) (written int64, err error) {
	write := func(_, record []byte) error {
		n, err := w.Write(record)
		written += int64(n)
		return err
	}
	err = f.tx.Bucket(recordBucket).ForEach(write)
	if err == nil {
		err = write(nil, []byte("{}"))
	}
	return written, err
}

func (f frozen) Close() error { return f.tx.Rollback() }

// Restore replaces the records and the index in one transaction, so an error or a crash changes
// nothing. bbolt holds a transaction in memory. For a state that is too large for that, see package
// kv/ledger.
func (m *machine) Restore(at flotilla.Index, state io.Reader) error {
	return m.update(func(tx *bbolt.Tx) error {
		if err := errors.Join(tx.DeleteBucket(recordBucket), tx.DeleteBucket(expiryBucket), createBuckets(tx)); err != nil {
			return err
		}
		records := jsontext.NewDecoder(state)
		for {
			var r Record
			if err := json.UnmarshalDecode(records, &r); err != nil {
				return err
			}
			if r.Key == "" {
				break
			}
			if err := put(tx, r); err != nil {
				return err
			}
		}
		if _, err := records.ReadToken(); err != io.EOF { // only io.EOF confirms the checksums
			return errors.Join(errors.New("the snapshot does not end after its last record"), err)
		}
		return tx.Bucket(recordBucket).SetSequence(uint64(at))
	})
}
