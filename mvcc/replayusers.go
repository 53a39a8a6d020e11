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

// maxSourceAuthRevision leaves the Auth revision far from the limit of a state.
const maxSourceAuthRevision = 1 << 60

// sourceUsers is the decoded message of linkwire.Users.
type sourceUsers struct {
	revision uint64
	enabled  bool
	users    map[string]state.User
	roles    map[string]state.Role
	size     int64
}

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
		s.users[u.Name], s.size, valid = u, s.size+u.Size(), err == nil && u.Name != ""
	case linkwire.UsersRole:
		r, err := state.ReadRole(bytes.Clone(f.Bytes))
		s.roles[r.Name], s.size, valid = r, s.size+r.Size(), err == nil && r.Name != ""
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

// replaceUsers makes the users and roles those of the source. Logins and caches go by the Auth
// revision, so that rises with every change here, even if it then passes the source's.
func (d *draft) replaceUsers(fields fieldSource) error {
	s := sourceUsers{users: map[string]state.User{}, roles: map[string]state.Role{}}
	switch err := fields(s.add); {
	case err != nil:
		return err
	case s.enabled && !slices.Contains(s.users[state.Root].Roles, state.Root):
		return mvccwire.ErrRootRoleMissing
	case s.revision != 0 && s.revision < d.link.AuthRevision:
		return nil
	}

	next := max(d.Auth.Revision+1, s.revision)
	for name, u := range s.users {
		u.Since = next
		old, found := d.user(name)
		if found && bytes.Equal(old.Hash, u.Hash) && old.NoPassword == u.NoPassword {
			u.Since = old.Since
		}
		s.users[name] = u
	}

	// All removals come first, so that the limit of the size holds at every step.
	removed := removeOutdated(d, tableUsers, s.users, d.setUser) + removeOutdated(d, tableRoles, s.roles, d.setRole)
	if err := cmp.Or(storeAll(d, s.users, d.setUser), storeAll(d, s.roles, d.setRole)); err != nil {
		return err
	}
	if removed+len(s.users)+len(s.roles) > 0 || d.Auth.Enabled && !s.enabled || s.revision > d.authRevision() {
		d.Auth.Revision = next
	}
	if s.enabled && !d.Auth.Enabled {
		d.Auth.EnabledAt = d.Auth.Revision
	}

	l := *d.link
	d.Auth.Enabled = s.enabled
	l.AuthRevision = max(l.AuthRevision, s.revision)
	d.setLink(l)
	return nil
}

// removeOutdated removes the entries of a table that differ from those wanted, and counts them. It
// takes the equal ones out of wanted.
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
