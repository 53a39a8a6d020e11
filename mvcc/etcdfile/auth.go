package etcdfile

import (
	"cmp"
	"encoding/binary"
	"slices"

	"flotilla/mvcc/state"
)

// The keys in etcd's bucket "auth".
const (
	enabledKey      = "authEnabled"
	authRevisionKey = "authRevision"
)

// readAuthHead reads from etcd's database whether Auth is on, and its Auth revision, into the head
// of the keyspace's state. If Auth is off and there are no users or roles, it leaves the head's
// Auth zero, as for a keyspace that has never had any.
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

// user, role and authHead are the opposite direction: they write a keyspace's users, roles and
// state of Auth into a database of etcd.
func (b *builder) user(u state.User) error {
	u.Since = 0 // etcd has no such field
	return b.put(userBucket, []byte(u.Name), u.Append(nil))
}

func (b *builder) role(r state.Role) error {
	return b.put(roleBucket, []byte(r.Name), r.Append(nil))
}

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
