package etcdfile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/util/textutil"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
	"flotilla/raft/logstore/boltfile"
)

const (
	// maxLeaf bounds the memory for one page. bbolt does not split a leaf of up to four values,
	// however large.
	maxLeaf = 5 * state.MaxRecord
	// newestMinor is the minor version of the newest etcd 3 whose database format is known.
	newestMinor = 7
	// firstWithoutV2 is the minor version of the first etcd 3 that cannot serve API v2.
	firstWithoutV2 = 6
)

// Summary describes a file that was read.
type Summary struct {
	Revision int64
	Size     int64 // as the quota counts it
	// Notes name what was left out or could not be checked.
	Notes []string
	// HasAuth says that the file has users or roles. Version 0.2 cannot read the state then.
	HasAuth bool
	// Largest is set by ToState and PrefixToState.
	Largest Largest
}

// ToState reads a snapshot of etcd 3.4 to 3.7 from r, and writes it to w as the state of a
// keyspace. It also takes a member's bare database, and either one compressed with gzip. quota is 0
// for the default. The temporary file is made in dir.
//
// Errors are Fault, *QuotaError, and those of ctx, r, w and the disk. After an error w has no
// complete state.
func ToState(ctx context.Context, w io.Writer, r io.Reader, dir string, quota int64) (Summary, error) {
	return toState(ctx, w, r, dir, quota, nil)
}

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
		// Compacted is -1 until a compaction is found. A keyspace numbers the grants and renewals
		// of its leases with stamps. etcd does not, so all leases get the stamp 1.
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

// database is etcd's database while it is converted.
//
// The database is a bbolt file, whose sorted tables are called buckets. The bucket "key" has the
// history: one record for each change of a key, stored under its position, which is a revision and
// a number within that revision (Sub). Other buckets have the leases, the users and roles, and the
// metadata. convert reads them in the order of a keyspace's state: the head, the users and roles,
// the leases, and the records.
//
// tenant is set if only the keys with one prefix are to be taken, and the users and roles are left
// out then. A nil tenant takes everything, and its methods accept every lease and record.
type database struct {
	file   *boltfile.File
	head   state.Head
	tenant *tenant
	notes  []string
	size   int64 // of what was read, as the quota counts it

	fileSize int64
	largest  Largest
}

func (d *database) convert(to io.Writer) error {
	if err := d.readHead(); err != nil {
		return err
	}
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

	// A state has its leases by rising signed id, but etcd sorts ids as unsigned numbers. So copy
	// the negative ones first.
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

// readHead finds the revision and the compact revision that etcd would start with. A scheduled
// compaction counts, because etcd finishes it when it starts. The revision is at least the compact
// revision, because a compaction may have removed the last records.
func (d *database) readHead() error {
	// Both buckets must exist. The bucket "key" comes last, so keysRoot is its root page
	// afterwards.
	var keysRoot boltfile.Page
	for _, name := range []string{metaBucket, keyBucket} {
		var found bool
		var err error
		keysRoot, found, err = d.file.Bucket([]byte(name))
		if !found {
			return cmp.Or(err, faultf("the file is a bbolt database, but not etcd's: it has no bucket %q", name))
		}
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

// reportOmissions adds notes on what the import leaves behind.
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
// cluster's version. It adds notes on what the etcd may have had set by flags, which do not move
// with the data: API v2, and a higher quota. A file that was exported from a keyspace has no
// cluster version, and so gets no such note.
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

// copyRecords copies the history. Beyond the quota it stops writing, but reads on so that the error
// can name the whole size.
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

		// Records of other tenants have been left out of this revision, so number the remaining
		// ones from 0 again.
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
