package mvcc

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// maxSourceAuthRevision is the highest Auth revision (see replaceUsers) that a source may report.
// The keyspace's own Auth revision is raised to the source's, and must stay far below the largest
// value that can be stored.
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

// replaceUsers replaces the users and roles of a keyspace with those of its source. d is the
// working copy of the keyspace's state. fields iterates over a linkwire.Users message, which has
// the source's complete list. replaceUsers compares that list with the stored entries. It removes
// those that are gone or differ, and stores those that are new or differ.
//
// Auth is etcd's authentication, and an Auth revision counts the changes of users and roles. Three
// Auth revisions are involved:
//
//   - source.revision is the source's, as the message gives it.
//   - d.link.AuthRevision is the highest source.revision that has been applied here. A message with
//     a lower revision is outdated, and is ignored.
//   - d.Auth.Revision is the keyspace's own. Logins and caches depend on it, so every change here
//     raises it, even if it then exceeds the source's. d.authRevision returns it as etcd counts it,
//     that is, as 1 before the first change.
func (d *draft) replaceUsers(fields fieldSource) error {
	source := sourceUsers{users: map[string]state.User{}, roles: map[string]state.Role{}}
	switch err := fields(source.add); {
	case err != nil:
		return err
	case source.enabled && !slices.Contains(source.users[state.Root].Roles, state.Root):
		// Auth may be enabled only if the user root exists and has the role root.
		return mvccwire.ErrRootRoleMissing
	case source.revision != 0 && source.revision < d.link.AuthRevision:
		return nil // the keyspace has newer users already
	}

	// next is the Auth revision that the keyspace will have if this call changes anything.
	next := max(d.Auth.Revision+1, source.revision)
	d.setSince(source.users, next)

	// Make all removals first, so that the total size never exceeds its limit (state.MaxAuth) along
	// the way. Afterwards source holds only the users and roles that must be stored.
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

// setSince fills in the Since of each user. That is the Auth revision at which the user got its
// password, and earlier logins are invalid. So only a new user, or one with a new password, gets
// the revision next.
func (d *draft) setSince(users map[string]state.User, next uint64) {
	for name, u := range users {
		u.Since = next
		old, found := d.user(name)
		if found && bytes.Equal(old.Hash, u.Hash) && old.NoPassword == u.NoPassword {
			u.Since = old.Since
		}
		users[name] = u
	}
}

// removeOutdated removes the stored entries of a table that are missing from wanted or differ from
// it, and returns their number. It removes an entry by calling set with nil. It also deletes the
// unchanged entries from wanted, so that the caller does not store them again.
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

// storeAll stores entries by calling set, in the order of their names, so that all replicas do the
// same. The entries may be large. So d.reserveChange reserves memory for each, and d.spillIfFull
// moves the pending changes out of memory when they have grown too large.
func storeAll[T interface{ Size() int64 }](d *draft, entries map[string]T, set func(string, *T) error) error {
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		d.reserveChange(int(entries[name].Size()))
		if err := set(name, new(entries[name])); err != nil {
			return err
		}
		d.spillIfFull()
	}
	return nil
}
