// Package boltcounter is a state machine that keeps named counters in a bbolt file. It takes over
// the data of an earlier program, and counts a command once however often it is sent.
// docs/reference/from-hashicorp-raft.md explains it.
package boltcounter

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"go.etcd.io/bbolt"

	"flotilla"
)

// Store is the file of one node, with a bucket for each group. Open it before the node, and close
// it afterwards.
type Store struct{ db *bbolt.DB }

// Open opens or creates the file at path.
func Open(path string) (*Store, error) {
	// To grow its memory map, bbolt waits for all readers, and a snapshot is one. So map more than
	// the file will need.
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: time.Second, InitialMmapSize: 1 << 30})
	if err != nil {
		return nil, err
	}
	db.AllocSize = 64 << 10 // with a large map, the file would begin at 16 MiB
	return &Store{db}, nil
}

// Close closes the file.
func (s *Store) Close() error { return s.db.Close() }

// Machine is the state of one group: a bucket of numbers. The bucket's sequence is the
// applied index.
type Machine struct {
	db     *bbolt.DB
	bucket []byte
	// applied and hasState describe the bucket as it was when the machine was made.
	applied  flotilla.Index
	hasState bool
}

var _ flotilla.StateReporter = (*Machine)(nil)

// The prefixes of the keys in a bucket.
const (
	counterKey = "counter/" // a counter's value
	serialKey  = "serial/"  // a client's last Serial
	answerKey  = "answer/"  // the result of that command
)

// Machine returns a new machine for a group.
func (s *Store) Machine(id flotilla.GroupID) (flotilla.StateMachine, error) {
	m := &Machine{db: s.db, bucket: fmt.Appendf(nil, "group-%d", id)}
	return m, s.db.View(func(tx *bbolt.Tx) error {
		if b := tx.Bucket(m.bucket); b != nil {
			m.applied = flotilla.Index(b.Sequence())
			m.hasState = true
		}
		return nil
	})
}

// Applied returns the index of the last command that the file had when the machine was made. The
// node gives the machine only the commands after that index.
func (m *Machine) Applied() flotilla.Index { return m.applied }

// HasState reports whether the group had a bucket when the machine was made. That lets the node
// refuse data that has no applied index, instead of writing over it.
func (m *Machine) HasState() bool { return m.hasState }

// Increment is the command: it adds one to a counter. A client sends one at a time, with a Serial
// that rises from 1.
type Increment struct {
	Counter, Client string
	Serial          uint64
}

// maxName keeps keys far below bbolt's limit. A key beyond it would fail Apply on every replica.
const maxName = 1024

func parse(command []byte) (c Increment, err error) {
	err = json.Unmarshal(command, &c)
	if err == nil && (len(c.Counter) > maxName || len(c.Client) > maxName || c.Serial == 0) {
		err = fmt.Errorf("a command needs a serial number, and names of %d bytes at most", maxName)
	}
	return c, err
}

// Apply stores the effects of the whole batch and its last index in one transaction.
func (m *Machine) Apply(batch []flotilla.Command) ([][]byte, error) {
	results := make([][]byte, len(batch))
	return results, m.db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(m.bucket)
		if err != nil {
			return err
		}
		for i, command := range batch { // all of them, whatever their Index
			results[i], err = execute(b, command.Data)
			if err != nil {
				return err
			}
		}
		return b.SetSequence(uint64(batch[len(batch)-1].Index))
	})
}

// execute applies one command. A repeat of the client's last Serial changes nothing, and gets the
// stored answer. A bad command gets a result, and only a failure of the store is an error.
func execute(b *bbolt.Bucket, command []byte) ([]byte, error) {
	c, err := parse(command)
	if err != nil {
		return []byte("invalid"), nil
	}
	switch last := get(b, serialKey+c.Client); {
	case c.Serial < last:
		return []byte("outdated"), nil
	case c.Serial > last:
		n := get(b, counterKey+c.Counter) + 1
		err = errors.Join(
			put(b, counterKey+c.Counter, n),
			put(b, serialKey+c.Client, c.Serial),
			put(b, answerKey+c.Client, n),
		)
	}
	return strconv.AppendUint(nil, get(b, answerKey+c.Client), 10), err
}

// Query returns the value of the named counter. The answer is a copy, because bbolt's bytes end
// with their transaction.
func (m *Machine) Query(name []byte) ([]byte, error) {
	var n uint64
	err := m.db.View(func(tx *bbolt.Tx) error {
		if b := tx.Bucket(m.bucket); b != nil {
			n = get(b, counterKey+string(name))
		}
		return nil
	})
	return strconv.AppendUint(nil, n, 10), err
}

// Close removes the group's state. The node calls it when the replica leaves this node, and not
// when the node stops.
func (m *Machine) Close() error { return m.db.Update(m.erase) }

func (m *Machine) erase(tx *bbolt.Tx) error {
	if tx.Bucket(m.bucket) == nil {
		return nil
	}
	return tx.DeleteBucket(m.bucket)
}

func get(b *bbolt.Bucket, key string) uint64 {
	if v := b.Get([]byte(key)); v != nil {
		return binary.BigEndian.Uint64(v)
	}
	return 0
}

func put(b *bbolt.Bucket, key string, n uint64) error {
	return b.Put([]byte(key), binary.BigEndian.AppendUint64(nil, n))
}
