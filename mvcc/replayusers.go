package mvcc

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// maxSourceAuthRevision bounds the Auth revision that a source may report, so that the keyspace's
// own stays far below the highest that a state can hold.
const maxSourceAuthRevision = 1 << 60

// sourceUsers is a decoded linkwire.Users message, which has all users and roles of the source that
// the keyspace follows. revision is the source's Auth revision, enabled says whether Auth is on
// there, and size is the sum of the sizes of the users and roles.
type sourceUsers struct {
	revision uint64
	enabled  bool
	users    map[string]state.User
	roles    map[string]state.Role
	size     int64
}

// add decodes one field of the message.
func (s *sourceUsers) add(f mvccwire.Fields) error {
	valid := true
	switch f.Number {
	case linkwire.UsersRevision:
		s.revision = uint64(f.Int)
		valid = s.revision <= maxSourceAuthRevision
	case linkwire.UsersEnabled:
		s.enabled = f.Int != 0
	case linkwire.UsersUser:
		u, err := state.ReadUser(bytes.Clone(f.Bytes))
		slices.Sort(u.Roles)
		u.Roles = slices.Compact(u.Roles)
		s.users[u.Name] = u
		s.size += u.Size()
		valid = err == nil && u.Name != ""
	case linkwire.UsersRole:
		r, err := state.ReadRole(bytes.Clone(f.Bytes))
		s.roles[r.Name] = r
		s.size += r.Size()
		valid = err == nil && r.Name != ""
	default:
		valid = false
	}

	if !valid {
		return mvccwire.ErrMalformed
	} else if s.size > state.MaxAuth {
		return mvccwire.ErrAuthTooLarge
	}
	return nil
}

// replaceUsers replaces the users and roles of a keyspace with those of the source that it follows.
// It works on d, the working copy of the keyspace's state. It compares the source's complete list
// with the stored entries, removes those that are gone or differ, and stores those that are new
// or differ.
//
// The Auth revision counts the changes of users and roles. Three of them are involved:
//
//   - source.revision is the source's, as the message gives it.
//   - d.link.AuthRevision is the highest of the source's that has been applied here. It exposes an
//     outdated message.
//   - d.Auth.Revision is the keyspace's own. Logins and caches depend on it, so every change here
//     raises it, even if it then passes the source's.
func (d *draft) replaceUsers(fields fieldSource) error {
	source := sourceUsers{users: map[string]state.User{}, roles: map[string]state.Role{}}
	switch err := fields(source.add); {
	case err != nil:
		return err
	case source.enabled && !slices.Contains(source.users[state.Root].Roles, state.Root):
		return mvccwire.ErrRootRoleMissing
	case source.revision != 0 && source.revision < d.link.AuthRevision:
		return nil // the keyspace has newer users already
	}

	// next is the keyspace's Auth revision if this call changes anything. A user's Since is the
	// Auth revision at which it got its password, and earlier logins are invalid. So Since moves to
	// next only if the user is new or its password has changed.
	next := max(d.Auth.Revision+1, source.revision)
	for name, u := range source.users {
		u.Since = next
		old, found := d.user(name)
		if found && bytes.Equal(old.Hash, u.Hash) && old.NoPassword == u.NoPassword {
			u.Since = old.Since
		}
		source.users[name] = u
	}

	// Make all removals first, so that the limit on the size holds at every step. Afterwards source
	// holds only the users and roles that must be stored.
	removed := removeOutdated(d, tableUsers, source.users, d.setUser)
	removed += removeOutdated(d, tableRoles, source.roles, d.setRole)
	if err := cmp.Or(storeAll(d, source.users, d.setUser), storeAll(d, source.roles, d.setRole)); err != nil {
		return err
	}
	// Raise the Auth revision if a user or role has changed, if Auth is being disabled, or if the
	// source's revision is ahead. As in etcd, enabling Auth alone does not raise it.
	changed := removed+len(source.users)+len(source.roles) > 0
	disables := d.Auth.Enabled && !source.enabled
	if changed || disables || source.revision > d.authRevision() {
		d.Auth.Revision = next
	}
	// Logins from before EnabledAt are invalid.
	if source.enabled && !d.Auth.Enabled {
		d.Auth.EnabledAt = d.Auth.Revision
	}

	l := *d.link
	d.Auth.Enabled = source.enabled
	l.AuthRevision = max(l.AuthRevision, source.revision)
	d.setLink(l)
	return nil
}

// removeOutdated removes the entries of a table that wanted lacks or has in another form, and
// returns their number. It deletes the unchanged entries from wanted, so that they are not
// stored again.
func removeOutdated[T interface{ Append([]byte) []byte }](
	d *draft,
	table byte,
	wanted map[string]T,
	set func(string, *T) error,
) int {
	var outdated []string
	d.eachEntry(table, "", func(name, value []byte) bool {
		if entry, found := wanted[string(name)]; found && bytes.Equal(entry.Append(nil), value) {
			delete(wanted, string(name))
		} else {
			outdated = append(outdated, string(name))
		}
		return true
	})
	for _, name := range outdated {
		_ = set(name, nil) // a removal is never refused
		d.spillIfFull()
	}
	return len(outdated)
}

// storeAll stores entries with set, in the order of their names, so that all replicas do the same.
// The entries may be large: stage asks for the memory of each, and spillIfFull moves the changes so
// far out of memory if they have become too many.
func storeAll[T interface{ Size() int64 }](d *draft, entries map[string]T, set func(string, *T) error) error {
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		d.stage(int(entries[name].Size()))
		if err := set(name, new(entries[name])); err != nil {
			return err
		}
		d.spillIfFull()
	}
	return nil
}
