// Package etcdfile converts between the file of `etcdctl snapshot save` and the state of a
// keyspace.
//
// The file is etcd's bbolt database, followed by the SHA-256 of that database. Such a database
// needs random access, and cannot be read or written as a stream. So both conversions keep it in a
// temporary file. The temporary file is unlinked as soon as it is created, and so does not outlive
// the process.
package etcdfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"flotilla/internal/format/state"
	"flotilla/internal/sys/fileutil"
)

// The names of the buckets in etcd's database, and of some keys in them. A bucket is bbolt's word
// for a table.
const (
	keyBucket   = "key"
	leaseBucket = "lease"
	metaBucket  = "meta"
	alarmBucket = "alarm"
	authBucket  = "auth"
	userBucket  = "authUsers"
	roleBucket  = "authRoles"

	clusterBucket     = "cluster"
	clusterVersionKey = "clusterVersion" // in clusterBucket

	// These keys are in metaBucket. They hold the revision of the last compaction that was
	// requested, the revision of the last one that was finished, and the version of the
	// file's format.
	scheduledKey = "scheduledCompactRev"
	finishedKey  = "finishedCompactRev"
	versionKey   = "storageVersion"
)

const (
	// positionBytes is the length of a position, which is a key in etcd's bucket "key". A position
	// consists of a revision in 8 bytes, the byte '_', and a sub-revision in 8 bytes. The position
	// of a deletion has one more byte, 't' for tombstone.
	positionBytes = 17
	// stepBytes is the number of bytes that are written between two checks of the free disk space.
	stepBytes = 4 << 20
	// reserveBytes is the disk space that must stay free beside a temporary file, so that the node
	// can go on writing its Raft log. It is only a little more than the log reserves for itself. So
	// a keyspace can still be exported when its disk is too full for the keyspace to grow.
	reserveBytes = 80 << 20
)

// Fault is an error that says what is wrong with the content of a snapshot file.
type Fault string

// Error returns the text.
func (f Fault) Error() string { return string(f) }

func faultf(format string, args ...any) error { return Fault(fmt.Sprintf(format, args...)) }

// QuotaError says that the keys and the history in a snapshot file exceed the keyspace's quota.
// Size and Quota are in bytes.
type QuotaError struct{ Size, Quota int64 }

// Error returns a message with the size and the quota.
func (e *QuotaError) Error() string {
	return fmt.Sprintf("keys and history take %d bytes, more than the quota of %d", e.Size, e.Quota)
}

// position returns the key of r in etcd's bucket "key".
func position(r state.Record) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, positionBytes+1), uint64(r.Revision))
	b = binary.BigEndian.AppendUint64(append(b, '_'), uint64(r.Sub))
	if r.Deleted {
		b = append(b, 't')
	}
	return b
}

// readPosition is the inverse of position. It sets only Revision, Sub and Deleted in the record.
func readPosition(b []byte) (state.Record, error) {
	deleted := len(b) == positionBytes+1 && b[positionBytes] == 't'
	if (len(b) != positionBytes && !deleted) || b[8] != '_' {
		return state.Record{}, faultf("the file is damaged: %.20x is not a revision", b)
	}
	return state.Record{
		Revision: int64(binary.BigEndian.Uint64(b)),
		Sub:      int64(binary.BigEndian.Uint64(b[9:])),
		Deleted:  deleted,
	}, nil
}

// temporary creates a file in dir and unlinks it, so that it disappears when it is closed.
func temporary(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, ".etcdfile-*")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// checkFreeSpace returns an error unless n bytes can be written to dir with reserveBytes left free.
func checkFreeSpace(dir string, n int64) error {
	_, err := fileutil.CheckSpace(fileutil.FreeSpace, dir, n+reserveBytes)
	return err
}
