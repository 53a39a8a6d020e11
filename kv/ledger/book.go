package ledger

import (
	"encoding/binary"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"flotilla"
)

// Book is the bbolt file that holds the ledgers of all groups of a node. A Ledger is one group's
// state machine. Each group has a bucket with its metadata (the type head) and its accounts.
// Machines of different groups run concurrently; bbolt serializes their writes.
type Book struct {
	db *bbolt.DB
	// committed is called after each transaction. Tests only.
	committed func()
}

// Open opens or creates the book at path, whose directory must exist. It waits up to two seconds
// for the file's lock.
func Open(path string) (*Book, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockTimeout, InitialMmapSize: mapBytes})
	if err != nil {
		return nil, fmt.Errorf("open ledgers %s: %w", path, err)
	}
	db.AllocSize = growBytes
	return &Book{db: db, committed: func() {}}, nil
}

// Close closes the file. Close the node first.
func (b *Book) Close() error { return b.db.Close() }

// Machine returns the state machine of group g. Pass this method as flotilla.Config.NewMachine.
func (b *Book) Machine(g flotilla.GroupID) flotilla.StateMachine { return b.ledger(g) }

// ledger opens the ledger of group g, whose bucket is named by the group's id. If the head cannot
// be read, the error is kept in the field fault, and the ledger refuses all writes.
func (b *Book) ledger(g flotilla.GroupID) *Ledger {
	l := &Ledger{book: b, name: binary.BigEndian.AppendUint64(nil, uint64(g))}
	l.fault = b.db.View(func(tx *bbolt.Tx) (err error) {
		if bucket := tx.Bucket(l.name); bucket != nil {
			l.head, err = readHead(bucket.Get(headKey))
		}
		return err
	})
	return l
}

// update runs one transaction. It is durable if update returns nil; after an error it may or may
// not be.
func (b *Book) update(change func(*bbolt.Tx) error) error {
	err := b.db.Update(change)
	if err == nil {
		b.committed()
	}
	return err
}

// head is a ledger's metadata: the applied index, the number of accounts, and which bucket holds
// them. It is written in the same transaction as the changes it describes.
//
// There are two names for that bucket, so that Restore can fill a spare bucket beside the one in
// use, and then switch to it in one transaction.
type head struct {
	applied  flotilla.Index
	accounts uint64
	live     byte // which of the two account buckets is in use: 0 or 1
}

var headKey = []byte("head")

// bucket returns the name of the account bucket in use.
func (h head) bucket() []byte { return []byte{'0' + h.live} }

// bytes encodes h in 18 bytes: the format's version (1), live (1), applied (8) and accounts (8).
func (h head) bytes() []byte {
	b := binary.BigEndian.AppendUint64([]byte{version, h.live}, uint64(h.applied))
	return binary.BigEndian.AppendUint64(b, h.accounts)
}

func readHead(b []byte) (head, error) {
	if len(b) != 18 || b[0] != version || b[1] > 1 {
		return head{}, errors.New("the head of a ledger cannot be understood: start the version of the program that wrote it")
	}
	return head{
		live:     b[1],
		applied:  flotilla.Index(binary.BigEndian.Uint64(b[2:])),
		accounts: binary.BigEndian.Uint64(b[10:]),
	}, nil
}
