package etcdfile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/util/textutil"
	"flotilla/raft/logstore/boltfile"
)

const (
	// maxLeaf is the size of the largest leaf page that is read into memory. bbolt does not split a
	// leaf of up to four values, however large they are. So the limit has room for four records of
	// the largest size, and for their keys and headers.
	maxLeaf = 5 * state.MaxRecord
	// newestMinor is the minor version of the newest etcd 3 whose database format is known.
	newestMinor = 7
	// firstWithoutV2 is the minor version of the first etcd 3 that cannot serve API v2.
	firstWithoutV2 = 6
)

// Summary describes a file that was read.
type Summary struct {
	Revision int64
	Size     int64 // in bytes, as the quota counts them
	// Notes are messages for the user about what was left out or could not be checked.
	Notes []string
	// HasAuth says that the file has users or roles.
	HasAuth bool
	// Largest describes the largest writes in the file's history. It is set by ToState and
	// PrefixToState.
	Largest Largest
}

// ToState reads a snapshot of etcd 3.4 to 3.7 from r, and writes it to w as the state of a
// keyspace. Instead of a snapshot, r may have a copy of a member's database file, which lacks the
// checksum. Either may be compressed with gzip. quota is the keyspace's quota in bytes, or 0 for
// the default. The database is kept in a temporary file in dir meanwhile.
//
// Errors are Fault, *QuotaError, and those of ctx, r, w and the disk. After an error, the state
// that was written to w is incomplete.
func ToState(ctx context.Context, w io.Writer, r io.Reader, dir string, quota int64) (Summary, error) {
	return toState(ctx, w, r, dir, quota, nil)
}

// toState implements ToState and PrefixToState. only selects the keys to take, and is nil for all
// of them.
func toState(ctx context.Context, w io.Writer, r io.Reader, dir string, quota int64, only *tenant) (Summary, error) {
	f, err := temporary(dir)
	if err != nil {
		return Summary{}, err
	}
	defer f.Close()

	temp := &tempDatabase{File: f, ctx: ctx}
	if err := temp.receive(r, dir); err != nil {
		return Summary{}, err
	}

	d := &database{
		// Compacted is -1 until a compaction is found. A keyspace gives each grant and renewal of a
		// lease a serial number, its stamp. etcd has no such numbers, so all leases get the
		// stamp 1.
		head:     state.Head{Compacted: -1, Quota: quota, Stamp: 1},
		tenant:   only,
		fileSize: temp.size,
	}
	if !temp.hasChecksum {
		d.notes = []string{
			"the file has no checksum; a copy of member/snap/db may lack the last writes unless etcd was stopped cleanly",
		}
	}

	d.file, err = boltfile.OpenForeign(temp, temp.size, temp.pageSize, maxLeaf)
	if err == nil {
		err = d.convert(w)
	}
	if damage, ok := errors.AsType[*boltfile.Damage](err); ok {
		err = faultf("the file is damaged at %s: %s", damage.Key, damage.Detail)
	} else if errors.Is(err, state.ErrInvalid) {
		err = faultf("the file is damaged: %v", err)
	}
	return Summary{
		Revision: d.head.Revision,
		Size:     d.size,
		Notes:    d.notes,
		HasAuth:  d.head.Auth.Revision != 0,
		Largest:  d.largest,
	}, err
}

// database converts etcd's database to the state of a keyspace.
//
// The database is a bbolt file, whose sorted tables are called buckets. The bucket "key" has the
// history: one record for each change of a key, stored under its position, which is a revision and
// a number within that revision (Sub). Other buckets have the leases, the users and roles, and the
// metadata.
//
// A keyspace's state is a stream with four parts: the head, which has the revisions and the
// settings, the users and roles, the leases, and the records. convert reads the buckets in
// that order.
//
// tenant is set if only the keys with one prefix are to be taken, and the users and roles are left
// out then. A nil tenant takes everything, and its methods accept every lease and record.
type database struct {
	file   *boltfile.File
	head   state.Head
	tenant *tenant
	notes  []string
	size   int64 // the bytes read so far, as the quota counts them

	fileSize int64
	largest  Largest
}

func (d *database) convert(to io.Writer) error {
	if err := d.readHead(); err != nil {
		return err
	}
	// For the whole database, add the settings of Auth to the head. For a tenant, find instead
	// which leases its keys use.
	prepare := d.readAuthHead
	if d.tenant != nil {
		prepare = d.findTenant
	}
	if err := cmp.Or(prepare(), d.reportOmissions()); err != nil {
		return err
	}

	w := state.NewWriter(to, d.head)
	if d.tenant == nil {
		if err := d.copyAuth(w); err != nil {
			return err
		}
	}

	// A state lists its leases in the order of their ids as signed numbers, but etcd sorts them as
	// unsigned numbers. So copy the negative ids in a first pass, and the others in a second.
	for _, negative := range []bool{true, false} {
		if err := d.copyLeases(w, negative); err != nil {
			return err
		}
	}
	if err := d.copyRecords(w); err != nil {
		return err
	}
	return w.Close()
}

// each visits a bucket in the order of its keys. A missing bucket counts as empty.
func (d *database) each(bucket string, use func(key, value []byte) error) error {
	root, found, err := d.file.Bucket([]byte(bucket))
	if !found {
		return err
	}
	w := boltfile.Walker{
		Use: func(key, value []byte, _ boltfile.Place) error { return use(key, value) },
		Bad: func(damage *boltfile.Damage) error { return damage },
	}
	return w.Walk(root)
}

// readHead sets the current revision and the compact revision in d.head, to the values that etcd
// would have after a start from this file. A compaction that is only scheduled counts, because etcd
// finishes it when it starts. The current revision is that of the last record, but at least the
// compact revision, because a compaction may have removed the last records.
func (d *database) readHead() error {
	if _, err := d.requireBucket(metaBucket); err != nil {
		return err
	}
	keysRoot, err := d.requireBucket(keyBucket)
	if err != nil {
		return err
	}

	if err := d.each(metaBucket, d.readMeta); err != nil {
		return err
	}
	var last state.Record
	key, err := keysRoot.LastKey()
	if key != nil {
		last, err = readPosition(key)
	}
	d.head.Revision = max(1, d.head.Compacted, last.Revision)
	return err
}

// requireBucket returns the root page of a bucket that every database of etcd has.
func (d *database) requireBucket(name string) (boltfile.Page, error) {
	root, found, err := d.file.Bucket([]byte(name))
	if !found {
		return root, cmp.Or(err, faultf("the file is a bbolt database, but not etcd's: it has no bucket %q", name))
	}
	return root, nil
}

// readMeta handles one entry of the bucket "meta". It takes the compact revision from the scheduled
// or the finished compaction, whichever is later, and refuses a format that is too new.
func (d *database) readMeta(key, value []byte) error {
	switch string(key) {
	case scheduledKey, finishedKey:
		at, err := readPosition(value)
		d.head.Compacted = max(d.head.Compacted, at.Revision)
		return err
	case versionKey:
		var minor int
		_, err := fmt.Sscanf(string(value), "3.%d", &minor)
		if len(value) > 0 && (err != nil || minor > newestMinor) {
			return faultf("the file has storage version %.20q, and this program reads up to 3.%d", value, newestMinor)
		}
	}
	return nil
}

// reportOmissions adds notes on what the import does not carry over from etcd, such as its alarms.
func (d *database) reportOmissions() error {
	alarms := 0
	err := d.each(alarmBucket, func(_, _ []byte) error {
		alarms++
		return nil
	})
	if alarms > 0 {
		d.notes = append(d.notes, fmt.Sprintf("etcd's alarms (%d) are left out: see etcdctl alarm list at the source",
			alarms))
	}
	return cmp.Or(err, d.each(clusterBucket, d.reportFlags))
}

// reportFlags is called for each entry of the bucket "cluster", and acts on the one with the
// cluster's version. It adds notes on two things that the source may have enabled with command-line
// flags, and that a snapshot does not carry: API v2, and a higher quota. A file that was exported
// from a keyspace has no cluster version, and so gets no such note.
func (d *database) reportFlags(key, version []byte) error {
	var minor int
	_, err := fmt.Sscanf(string(version), "3.%d", &minor)
	if string(key) != clusterVersionKey || err != nil || d.tenant != nil {
		return nil
	}
	if minor < firstWithoutV2 {
		d.notes = append(d.notes, fmt.Sprintf(
			"a snapshot has no keys of API v2: if this etcd 3.%d ran with --enable-v2, those and their clients cannot move",
			minor,
		))
	}

	if quota := cmp.Or(d.head.Quota, mvccwire.DefaultQuota); d.fileSize > quota {
		d.notes = append(d.notes, fmt.Sprintf(
			"etcd's database had grown to %d bytes, so its quota was higher than the keyspace's %s: see `flotilla keyspace quota`",
			d.fileSize,
			textutil.FormatSize(quota),
		))
	}
	return nil
}

// copyLeases copies the leases with negative ids if negative is set, and otherwise the rest.
func (d *database) copyLeases(w *state.Writer, negative bool) error {
	return d.each(leaseBucket, func(key, value []byte) error {
		// A lease is a protobuf message. Decode stores each integer field in this array, at the
		// index of its field number.
		var field [etcdfield.LeaseTTL + 1]int64
		if mvccwire.Decode(value, field[:], nil) != nil {
			return faultf("the file is damaged: lease %.8x is malformed", key)
		}
		if (field[etcdfield.LeaseID] < 0) != negative || !d.tenant.hasLease(field[etcdfield.LeaseID]) {
			return nil
		}
		d.size += state.LeaseOverhead
		return w.Lease(state.Lease{
			ID:    field[etcdfield.LeaseID],
			TTL:   field[etcdfield.LeaseTTL],
			Stamp: d.head.Stamp,
		})
	})
}

// copyRecords copies the history. Once the size exceeds the quota, it stops writing, but reads on
// so that the error can name the whole size.
func (d *database) copyRecords(w *state.Writer) error {
	quota := cmp.Or(d.head.Quota, mvccwire.DefaultQuota)
	var last state.Record
	err := d.each(keyBucket, func(key, value []byte) error {
		r, err := readPosition(key)

		// An empty record is no change of a key. It only marks a revision, as after etcdutl's
		// --bump-revision.
		if err != nil || len(value) == 0 {
			return err
		}
		if !d.tenant.hasRecord(value) {
			return nil
		}

		// The records of other tenants are left out, which would leave gaps in Sub. So number the
		// remaining records of each revision from 0 again.
		if d.tenant != nil {
			r.Sub = 0
			if r.Revision == last.Revision {
				r.Sub = last.Sub + 1
			}
			last = r
		}

		r.KV = value
		d.largest.Add(r)
		d.size += int64(len(value)) + state.RecordOverhead
		if d.size > quota {
			return nil
		}
		return w.Record(r)
	})
	if err == nil && d.size > quota {
		return &QuotaError{d.size, quota}
	}
	return err
}
