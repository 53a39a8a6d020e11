package etcdfile

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"flotilla/internal/format/mvccwire"
)

// PrefixToState converts a part of an etcd snapshot to the state of a keyspace. It is like ToState,
// but meant for an etcd that several tenants share, each under its own key prefix. It takes only
// the keys that begin with prefix, with their history and their leases.
//
// Keys and revisions stay as they are, so the history has gaps where other tenants wrote. Users and
// roles are left out, because those in the snapshot belong to all tenants.
func PrefixToState(
	ctx context.Context,
	w io.Writer,
	r io.Reader,
	dir string,
	quota int64,
	prefix []byte,
) (Summary, error) {
	return toState(ctx, w, r, dir, quota, &tenant{prefix: prefix, leases: map[int64]bool{}})
}

// tenant is the part of a database that PrefixToState takes: the keys with prefix, and the leases
// that those keys use. A nil *tenant stands for the whole database.
type tenant struct {
	prefix []byte
	leases map[int64]bool
}

func (t *tenant) hasLease(id int64) bool { return t == nil || t.leases[id] }

// hasRecord reports whether a record belongs to t. A record is one version of a key, and value is
// its encoded KeyValue.
func (t *tenant) hasRecord(value []byte) bool {
	if t == nil {
		return true
	}
	kv, _ := mvccwire.ReadKeyValue(value) // findTenant has checked that it is well formed
	return bytes.HasPrefix(kv.Key, t.prefix)
}

// findTenant fills in d.tenant.leases, by a first pass over all records in etcd's database. That
// pass is needed because a keyspace's state must list its leases before its records.
//
// It also refuses a prefix that is probably mistyped. That is one that matches no key, or one like
// /tenant-1 that would take the keys of /tenant-10/ along with those of /tenant-1/.
func (d *database) findTenant() error {
	t := d.tenant
	// hasSlash says that in some key a slash follows the prefix, as in /tenant-1/a. neighbour is
	// the first key in which something else follows it, as in /tenant-10/a.
	var hasSlash, hasKeys bool
	var neighbour []byte
	err := d.each(keyBucket, func(position, value []byte) error {
		kv, err := mvccwire.ReadKeyValue(value)
		if err != nil {
			return faultf("the file is damaged: record %x is malformed", position)
		}
		if rest, found := bytes.CutPrefix(kv.Key, t.prefix); found {
			hasKeys, t.leases[kv.Lease] = true, true
			if bytes.HasPrefix(rest, []byte("/")) {
				hasSlash = true
			} else if len(rest) > 0 && neighbour == nil {
				neighbour = bytes.Clone(kv.Key)
			}
		}
		return nil
	})
	switch {
	case err != nil:
		return err
	case !hasKeys:
		return faultf("no key in the file begins with %.200q", t.prefix)
	case hasSlash && neighbour != nil && !bytes.HasSuffix(t.prefix, []byte("/")):
		return faultf("the prefix %.200q also matches %.200q, which may be another tenant's: end it with a slash",
			t.prefix, neighbour)
	}

	d.notes = append(d.notes, fmt.Sprintf(
		"only the keys that begin with %.200q and their leases are imported, and no users or roles",
		t.prefix,
	))
	return nil
}
