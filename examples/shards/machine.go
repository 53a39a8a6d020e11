package main

import (
	"bytes"
	"encoding/binary"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"go.etcd.io/bbolt"

	"flotilla"
)

// The buckets of a shard's file.
var (
	// recordBucket maps each key to its Record. Its sequence number is the applied index.
	recordBucket = []byte("records")
	// expiryBucket maps an expiryKey to the record's key.
	expiryBucket = []byte("expiry")
)

// machine is one replica of a shard.
type machine struct {
	db *bbolt.DB
	// applied is the index that the file had when it was opened.
	applied flotilla.Index
}

// openMachine opens or creates the shard's file in dir. The node has made that directory, and
// erases it when the replica leaves.
func openMachine(_ flotilla.GroupID, dir string) (flotilla.DiskMachine, error) {
	// To grow its memory map, bbolt waits for all readers, and a snapshot is one. So map more than
	// the file will need.
	options := &bbolt.Options{Timeout: time.Second, InitialMmapSize: 256 << 20}
	db, err := bbolt.Open(filepath.Join(dir, "shard.db"), 0o600, options)
	if err != nil {
		return nil, err
	}
	db.AllocSize = 64 << 10 // with a large map, the file would begin at 16 MiB

	m := &machine{db: db}
	err = m.update(func(tx *bbolt.Tx) error {
		if records := tx.Bucket(recordBucket); records != nil {
			m.applied = flotilla.Index(records.Sequence())
			return nil
		}
		return createBuckets(tx)
	})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return m, nil
}

func createBuckets(tx *bbolt.Tx) error {
	_, err := tx.CreateBucket(recordBucket)
	if err == nil {
		_, err = tx.CreateBucket(expiryBucket)
	}
	return err
}

// Applied tells the node which commands the file has already.
func (m *machine) Applied() flotilla.Index { return m.applied }

// Release closes the file, and leaves it as it is.
func (m *machine) Release() error { return m.db.Close() }

// Apply stores the effects of the whole batch and its last index in one transaction.
func (m *machine) Apply(batch []flotilla.Command) ([][]byte, error) {
	return nil, m.update(func(tx *bbolt.Tx) error {
		for _, command := range batch {
			if err := execute(tx, command.Data); err != nil {
				return err
			}
		}
		return tx.Bucket(recordBucket).SetSequence(uint64(batch[len(batch)-1].Index))
	})
}

// Query answers with a list of records.
func (m *machine) Query(request []byte) (answer []byte, err error) {
	err = m.db.View(func(tx *bbolt.Tx) error {
		var found []jsontext.Value // the stored records are JSON already
		add := func(_, record []byte) error {
			if record != nil {
				found = append(found, record)
			}
			return nil
		}
		records := tx.Bucket(recordBucket)
		switch string(request) {
		case queryAll:
			err = records.ForEach(add)
		case queryNext:
			_, key := tx.Bucket(expiryBucket).Cursor().First()
			err = add(key, records.Get(key))
		default:
			err = add(nil, records.Get(bytes.TrimPrefix(request, []byte(queryKey))))
		}
		if err == nil {
			answer, err = json.Marshal(found)
		}
		return err
	})
	return answer, err
}

// update runs change in a write transaction. One that fails has changed nothing, so on a full disk
// the node may try it again.
func (m *machine) update(change func(*bbolt.Tx) error) error {
	err := m.db.Update(change)
	if errors.Is(err, syscall.ENOSPC) {
		return fmt.Errorf("%w: %w", flotilla.ErrNoSpace, err)
	}
	return err
}

func execute(tx *bbolt.Tx, data []byte) error {
	switch c, err := parse(data); {
	case err != nil:
		return err
	case c.Op == opPut:
		return put(tx, c.Record)
	case c.Op == opDelete:
		return remove(tx, []byte(c.Key))
	default:
		return removeDue(tx, c.Expires)
	}
}

func put(tx *bbolt.Tx, r Record) error {
	key := []byte(r.Key)
	stored, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if err := remove(tx, key); err != nil {
		return err
	}
	if r.Expires != 0 {
		if err := tx.Bucket(expiryBucket).Put(expiryKey(r.Expires, key), key); err != nil {
			return err
		}
	}
	return tx.Bucket(recordBucket).Put(key, stored)
}

func remove(tx *bbolt.Tx, key []byte) error {
	stored := tx.Bucket(recordBucket).Get(key)
	if stored == nil {
		return nil
	}
	var r Record
	if err := json.Unmarshal(stored, &r); err != nil {
		return fmt.Errorf("%w: record %q: %w", flotilla.ErrDamaged, key, err)
	}
	return errors.Join(tx.Bucket(expiryBucket).Delete(expiryKey(r.Expires, key)), tx.Bucket(recordBucket).Delete(key))
}

// removeDue removes the records that have expired. now comes from the command, because the
// replicas' clocks differ.
func removeDue(tx *bbolt.Tx, now int64) error {
	var due [][]byte
	cursor, end := tx.Bucket(expiryBucket).Cursor(), expiryKey(now+1, nil)
	for at, key := cursor.First(); at != nil && bytes.Compare(at, end) < 0; at, key = cursor.Next() {
		due = append(due, key)
	}
	for _, key := range due {
		if err := remove(tx, key); err != nil {
			return err
		}
	}
	return nil
}

// expiryKey sorts records by the time at which they expire.
func expiryKey(expires int64, key []byte) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(expires)), key...)
}
