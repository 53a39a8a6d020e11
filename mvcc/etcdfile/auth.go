package etcdfile

import (
	"cmp"
	"encoding/binary"
	"slices"

	"flotilla/internal/format/state"
)

// This file converts etcd's access control, called Auth, between etcd's database and a keyspace's
// state. The methods of database read etcd's file for an import, and those of builder write one for
// an export.
//
// etcd keeps Auth in three tables, which it calls buckets: one for users, one for roles, and the
// bucket "auth". The latter says whether Auth is enabled, and has the Auth revision, which counts
// the changes to users and roles. A keyspace keeps those two values in the head of its state, the
// part that comes before all users, leases and keys.

// These are the keys in the bucket "auth".
const (
	enabledKey      = "authEnabled"
	authRevisionKey = "authRevision"
)

// readAuthHead sets d.head.Auth from the bucket "auth". If Auth is off and there are no users or
// roles, it leaves d.head.Auth zero, as in a keyspace that has never used Auth. Otherwise the Auth
// revision is at least 1.
func (d *database) readAuthHead() error {
	auth, entries := state.Auth{Revision: 1}, 0
	count := func(_, _ []byte) error {
		entries++
		return nil
	}
	err := cmp.Or(
		d.each(userBucket, count),
		d.each(roleBucket, count),
		d.each(authBucket, func(key, value []byte) error {
			if string(key) == enabledKey {
				auth.Enabled = string(value) == "\x01"
			} else if string(key) == authRevisionKey && len(value) == 8 {
				auth.Revision = max(binary.BigEndian.Uint64(value), 1)
			}
			return nil
		}),
	)
	if entries > 0 || auth.Enabled {
		d.head.Auth = auth
	}
	return err
}

// copyAuth copies the users and roles from etcd's database into a keyspace's state. It refuses a
// database in which they exceed a keyspace's limits, because leaving some out would lock their
// clients out.
//
// It runs before keys and leases are copied, so d.size counts only users and roles so far.
func (d *database) copyAuth(w *state.Writer) error {
	// admit adds the size of one user or role to d.size. It returns an error if that user or role
	// is too large (fits is false), or if all of them together are.
	admit := func(kind, name string, size, maxSize int64, fits bool) error {
		d.size += size
		if !fits {
			return faultf("%s %.40q is too large: a keyspace allows %d bytes for it, and %d for its name",
				kind, name, maxSize, state.MaxName)
		} else if d.size > state.MaxAuth {
			return faultf("users and roles take more than the %d bytes that a keyspace allows: remove some at the source",
				state.MaxAuth)
		}
		return nil
	}
	err := d.each(userBucket, func(_, value []byte) error {
		u, err := state.ReadUser(value)
		err = cmp.Or(err, admit("user", u.Name, u.Size(), state.MaxUser, u.Fits()))
		if err != nil {
			return err
		}
		slices.Sort(u.Roles)
		// Since is the Auth revision from which the user's logins are valid. etcd has no
		// such field.
		u.Roles, u.Since = slices.Compact(u.Roles), 0
		return w.User(u)
	})
	if err != nil {
		return err
	}

	return d.each(roleBucket, func(_, value []byte) error {
		r, err := state.ReadRole(value)
		err = cmp.Or(err, admit("role", r.Name, r.Size(), state.MaxRole, r.Fits()))
		if err != nil {
			return err
		}
		return w.Role(r)
	})
}

// user writes one of the keyspace's users into etcd's database.
func (b *builder) user(u state.User) error {
	u.Since = 0 // etcd has no such field
	return b.put(userBucket, []byte(u.Name), u.Append(nil))
}

// role writes one of the keyspace's roles into etcd's database.
func (b *builder) role(r state.Role) error {
	return b.put(roleBucket, []byte(r.Name), r.Append(nil))
}

// authHead writes the bucket "auth" of etcd's database.
func (b *builder) authHead(a state.Auth) error {
	// The Auth revision is 0 if the keyspace has never used Auth.
	if a.Revision == 0 {
		return nil
	}
	enabled := []byte{0}
	if a.Enabled {
		enabled[0] = 1
	}
	if err := b.put(authBucket, []byte(enabledKey), enabled); err != nil {
		return err
	}
	return b.put(authBucket, []byte(authRevisionKey), binary.BigEndian.AppendUint64(nil, a.Revision))
}
