// Package etcdfile converts between the file of `etcdctl snapshot save` and the state of a
// keyspace.
//
// The file is etcd's bbolt database, followed by its SHA-256. A database cannot be read or written
// front to back, so both directions use a temporary file. That file has no name, and so does not
// outlive the process.
package etcdfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"flotilla/internal/sys/fileutil"
	"flotilla/mvcc/state"
)

// The names of etcd's buckets, and of the keys in its bucket "meta".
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

	scheduledKey = "scheduledCompactRev"
	finishedKey  = "finishedCompactRev"
	versionKey   = "storageVersion"
)

const (
	// positionBytes is the length of a key in the bucket "key": revision, '_', sub-revision. A
	// deletion has a 't' after it.
	positionBytes = 17
	// stepBytes is how much is written between two checks of the free space.
	stepBytes = 4 << 20
	// reserveBytes is the free space that a temporary file leaves to the node's log. It is little
	// more than the log's own reserve, so that a keyspace can still be exported from a disk on
	// which it may no longer grow.
	reserveBytes = 80 << 20
)

// Fault says what is wrong with a file.
type Fault string

// Error returns the text.
func (f Fault) Error() string { return string(f) }

func faultf(format string, args ...any) error { return Fault(fmt.Sprintf(format, args...)) }

// QuotaError says that a file holds more than the quota allows.
type QuotaError struct{ Size, Quota int64 }

// Error names both figures.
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

func readPosition(b []byte) (state.Record, error) {
	deleted := len(b) == positionBytes+1 && b[positionBytes] == 't'
	if len(b) != positionBytes && !deleted || b[8] != '_' {
		return state.Record{}, faultf("the file is damaged: %.20x is not a revision", b)
	}
	return state.Record{
		Revision: int64(binary.BigEndian.Uint64(b)),
		Sub:      int64(binary.BigEndian.Uint64(b[9:])),
		Deleted:  deleted,
	}, nil
}

// temporary returns a file without a name on the file system of dir.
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

// checkFreeSpace checks that dir can take n more bytes.
func checkFreeSpace(dir string, n int64) error {
	_, err := fileutil.CheckSpace(fileutil.FreeSpace, dir, n+reserveBytes)
	return err
}
