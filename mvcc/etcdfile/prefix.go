package etcdfile

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"flotilla/mvcc/mvccwire"
)

// PrefixToState is ToState for one tenant of a shared etcd. It takes the keys that begin with
// prefix, their history and their leases. Keys and revisions stay as they are, so the history has
// gaps where other tenants wrote. Users and roles are left out, because they are those of all
// tenants.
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

func (t *tenant) hasRecord(value []byte) bool {
	if t == nil {
		return true
	}
	kv, _ := mvccwire.ReadKeyValue(value) // findTenant has checked that it is well formed
	return bytes.HasPrefix(kv.Key, t.prefix)
}

// findTenant collects the tenant's leases in a first pass over all records, because a state lists
// its leases before its records. It refuses a prefix that is probably mistyped: one without keys,
// and one like /tenant-1 that would also take the keys of /tenant-10/.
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
