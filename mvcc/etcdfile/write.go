package etcdfile

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/raft/logstore/boltfile"
)

// entryMemory is the bytes of memory that bbolt needs for each key of an open transaction, besides
// the key and its value. It must be counted, because it is several times the size of a small entry
// such as a lease.
const entryMemory = 128

// initialMapping is the size of bbolt's first memory mapping of the file. It is large because bbolt
// copies all that the open transaction holds whenever it outgrows the mapping. It costs only
// address space, not memory.
const initialMapping = 128 << 20

// buckets lists all the bbolt buckets that etcd's database has. A keyspace has no data for some of
// them, but etcd's tools expect them to exist.
var buckets = []string{
	keyBucket, leaseBucket, metaBucket, alarmBucket, userBucket, roleBucket, authBucket, clusterBucket,
	"members", "members_removed",
}

// Database is a database of etcd in a temporary file. Its bytes, followed by their SHA-256, make a
// snapshot file of etcd. The SectionReader reads those bytes.
type Database struct {
	*io.SectionReader
	Revision int64
	db       *bolt.DB
}

// Close frees the file.
func (d *Database) Close() error { return d.db.Close() }

// FromState converts the state of a keyspace, which it reads from r in the format of package state,
// into a Database in dir.
//
// etcd's database is a bbolt file. FromState creates all of etcd's buckets in it, and copies the
// users, roles, leases and records into them. A record is one version of a key. Last it stores the
// state's head, which has the revision and the settings for authentication. It commits after every
// few megabytes, so the memory that it needs does not depend on the keyspace's size.
//
// The file is temporary and has no name, so it is never synced. etcd's optional key for the storage
// version is left out, so that older releases of etcd accept the database too.
func FromState(ctx context.Context, r io.Reader, dir string) (*Database, error) {
	from, err := state.NewReader(r)
	if err != nil {
		return nil, err
	}

	f, err := temporary(dir)
	if err != nil {
		return nil, err
	}

	db, err := bolt.Open(f.Name(), 0o600, &bolt.Options{
		NoSync:          true,
		NoGrowSync:      true,
		PageSize:        boltfile.PageSize,
		InitialMmapSize: initialMapping,
		OpenFile:        func(string, int, os.FileMode) (*os.File, error) { return f, nil },
	})
	if err != nil {
		return nil, err // Open has closed f
	}

	b := &builder{ctx: ctx, db: db, dir: dir}
	size, err := b.build(from)
	if b.tx != nil {
		_ = b.tx.Rollback() // the transaction is empty, or the build has failed
	}
	if err == nil {
		err = f.Truncate(size)
	}
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &Database{io.NewSectionReader(f, 0, size), from.Head().Revision, db}, nil
}

// builder fills a database in transactions of about stepBytes (4 MiB) each. tx is the open
// transaction.
type builder struct {
	ctx      context.Context // cancels the build
	db       *bolt.DB
	dir      string
	tx       *bolt.Tx
	txBytes  int    // bytes of memory that tx holds
	values   []byte // copies of the records' values in tx; bbolt refers to them until the commit
	revision int64  // the revision of the last record that was stored
}

// build writes the whole state, and returns the size of the database. It leaves an empty
// transaction open, which the caller rolls back.
func (b *builder) build(from *state.Reader) (size int64, err error) {
	if err := b.commitAndBegin(); err != nil {
		return 0, err
	}
	for _, name := range buckets {
		if _, err := b.tx.CreateBucket([]byte(name)); err != nil {
			return 0, err
		}
	}

	if err := from.Visit(state.Visitor{User: b.user, Role: b.role, Lease: b.lease, Record: b.record}); err != nil {
		return 0, err
	}
	if err := b.authHead(from.Head().Auth); err != nil {
		return 0, err
	}
	if err := b.head(from.Head()); err != nil {
		return 0, err
	}

	if err := b.commitAndBegin(); err != nil {
		return 0, err
	}
	return b.tx.Size(), nil
}

func (b *builder) lease(l state.Lease) error {
	value := mvccwire.AppendInt(mvccwire.AppendInt(nil, etcdfield.LeaseID, l.ID), etcdfield.LeaseTTL, l.TTL)
	return b.put(leaseBucket, binary.BigEndian.AppendUint64(nil, uint64(l.ID)), value)
}

// record stores one version of a key. As in etcd, the key in the bucket is the record's position in
// the history, which begins with its revision.
func (b *builder) record(r state.Record) error {
	b.revision = r.Revision

	// bbolt refers to a value until the commit, so r.KV is copied into the buffer b.values. If that
	// is full, begin a new and larger one. The earlier values stay in the old buffer, where bbolt
	// refers to them.
	if cap(b.values)-len(b.values) < len(r.KV) {
		b.values = make([]byte, 0, max(min(2*cap(b.values), stepBytes), len(r.KV)))
	}
	b.values = append(b.values, r.KV...)
	return b.put(keyBucket, position(r), b.values[len(b.values)-len(r.KV):])
}

// head stores the revision and the compact revision.
func (b *builder) head(h state.Head) error {
	// etcd's tool etcdutl takes a database's revision from its last record, and takes 1 if there is
	// none. The keyspace's revision may be higher than that. In that case add an empty record at
	// the keyspace's revision, as etcdutl itself does for --bump-revision.
	if h.Revision > max(b.revision, 1) {
		if err := b.record(state.Record{Revision: h.Revision, KV: []byte{}}); err != nil {
			return err
		}
	}
	// Compacted is -1 before the first compaction. For a compaction, etcd stores two revisions: the
	// one that was requested (scheduled), and the one up to which it has finished.
	if h.Compacted < 0 {
		return nil
	}
	at := position(state.Record{Revision: h.Compacted})
	if err := b.put(metaBucket, []byte(scheduledKey), at); err != nil {
		return err
	}
	return b.put(metaBucket, []byte(finishedKey), at)
}

func (b *builder) put(bucket string, key, value []byte) error {
	to := b.tx.Bucket([]byte(bucket))
	to.FillPercent = 1 // keys come in order, so pages need no room for later inserts
	if err := to.Put(key, value); err != nil {
		return err
	}
	b.txBytes += len(key) + len(value) + entryMemory
	if b.txBytes < stepBytes {
		return nil
	}
	return b.commitAndBegin()
}

// commitAndBegin commits the open transaction, if there is one, and begins another. It fails if the
// export has been cancelled, or the disk is nearly full.
func (b *builder) commitAndBegin() error {
	err := errors.Join(b.ctx.Err(), checkFreeSpace(b.dir, int64(b.txBytes)))
	if err == nil && b.tx != nil {
		err = b.tx.Commit()
	}
	if err == nil {
		b.txBytes, b.values = 0, b.values[:0]
		b.tx, err = b.db.Begin(true)
	}
	return err
}
