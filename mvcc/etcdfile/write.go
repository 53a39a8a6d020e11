package etcdfile

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
	"flotilla/raft/logstore/boltfile"
)

// entryMemory is what bbolt keeps for each key of an open transaction. It is several times the size
// of a lease.
const entryMemory = 128

// initialMapping is address space, not memory. Whenever bbolt outgrows its mapping, it copies all
// that the open transaction holds.
const initialMapping = 128 << 20

// buckets are all that etcd has. Its tools expect some that a keyspace leaves empty.
var buckets = []string{
	keyBucket, leaseBucket, metaBucket, alarmBucket, userBucket, roleBucket, authBucket, clusterBucket,
	"members", "members_removed",
}

// Database is a database of etcd in a temporary file. Its bytes, followed by their SHA-256, are a
// snapshot.
type Database struct {
	*io.SectionReader
	Revision int64
	db       *bolt.DB
}

// Close frees the file.
func (d *Database) Close() error { return d.db.Close() }

// FromState reads the state of a keyspace from r, and makes a Database in dir. It names no storage
// version, so that older releases of etcd take it too.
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
		_ = b.tx.Rollback() // it has nothing to keep
	}
	if err == nil {
		err = f.Truncate(size)
	}
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &Database{io.NewSectionReader(f, 0, size), from.Head().Revision, db}, nil
}

// builder fills a database in transactions of bounded size.
type builder struct {
	ctx      context.Context // of the one export
	db       *bolt.DB
	dir      string
	tx       *bolt.Tx
	pending  int    // bytes in tx
	values   []byte // of the records in tx, which bbolt needs until the commit
	revision int64  // of the last record
}

func (b *builder) build(from *state.Reader) (size int64, err error) {
	if err := b.next(); err != nil {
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

	if err := b.next(); err != nil {
		return 0, err
	}
	return b.tx.Size(), nil
}

func (b *builder) lease(l state.Lease) error {
	value := mvccwire.AppendInt(mvccwire.AppendInt(nil, etcdfield.LeaseID, l.ID), etcdfield.LeaseTTL, l.TTL)
	return b.put(leaseBucket, binary.BigEndian.AppendUint64(nil, uint64(l.ID)), value)
}

func (b *builder) record(r state.Record) error {
	b.revision = r.Revision

	// If the buffer is full, begin a new one. bbolt still refers to the values in the old one, so
	// they need not be copied.
	if cap(b.values)-len(b.values) < len(r.KV) {
		b.values = make([]byte, 0, max(min(2*cap(b.values), stepBytes), len(r.KV)))
	}
	b.values = append(b.values, r.KV...)
	return b.put(keyBucket, position(r), b.values[len(b.values)-len(r.KV):])
}

// head stores the revision and the compact revision.
func (b *builder) head(h state.Head) error {
	// etcdutl takes the revision from the last record, also for --bump-revision. So if the
	// keyspace's revision is higher, add an empty record there, as etcdutl itself does.
	if h.Revision > max(b.revision, 1) {
		if err := b.record(state.Record{Revision: h.Revision, KV: []byte{}}); err != nil {
			return err
		}
	}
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
	to.FillPercent = 1 // keys come in order
	if err := to.Put(key, value); err != nil {
		return err
	}
	b.pending += len(key) + len(value) + entryMemory
	if b.pending < stepBytes {
		return nil
	}
	return b.next()
}

// next commits the open transaction and begins another.
func (b *builder) next() error {
	err := errors.Join(b.ctx.Err(), checkFreeSpace(b.dir, int64(b.pending)))
	if err == nil && b.tx != nil {
		err = b.tx.Commit()
	}
	if err == nil {
		b.pending, b.values = 0, b.values[:0]
		b.tx, err = b.db.Begin(true)
	}
	return err
}
