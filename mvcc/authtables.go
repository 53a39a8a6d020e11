package mvcc

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// This file stores a keyspace's users and roles. They are in tables of the keyspace's file, as its
// keys are, so they take no memory while nobody asks for them. A table is the set of the file's
// keys that begin with one byte, such as tableUsers. A draft is a working copy of the keyspace's
// state. d.key and d.value are its scratch buffers, and d.authBytes is the total size of its users
// and roles.
//
// A role's permissions are stored twice. The role's record has them as they were granted, for the
// responses of the Auth service. The table of intervals has them merged into disjoint ranges of
// keys, so that checking a right takes one seek, however many permissions the role has. For
// example, permissions to read [a, c) and [b, e) become the one interval [a, e). The intervals can
// be computed from the role, so snapshots leave them out.

// access says whether a request reads or writes keys. Its values equal those of etcd's
// Permission.Type. That type has a third value, readWrite, which allows both.
type access byte

const (
	reading access = iota
	writing

	readWrite = 2
)

// maxUnhashedRole is the longest name of a role that the table of intervals stores in full. It
// stores the SHA-256 of a longer one.
const maxUnhashedRole = 64

// A key in the table of intervals consists of the table's byte, a role, an access, one of the two
// markers below, and the interval's end. The value is the interval's first key. Intervals are thus
// sorted by their ends, and a seek finds the first one that ends after a given key.
const (
	endsAt = iota // this marker is followed by the end
	// The interval has no end. This marker sorts after all ends.
	endless
)

// interval is the set of keys with begin <= key < end. An empty end means that there is no upper
// bound. The zero interval has no keys.
type interval struct{ begin, end []byte }

func (i interval) has(key []byte) bool {
	return i.begin != nil && bytes.Compare(i.begin, key) <= 0 && (len(i.end) == 0 || bytes.Compare(key, i.end) < 0)
}

func userKey(b []byte, name string) []byte { return append(append(b, tableUsers), name...) }
func roleKey(b []byte, name string) []byte { return append(append(b, tableRoles), name...) }

// intervalsKey appends to b the common prefix of the keys of a role's intervals for one access. The
// role's name is preceded by its length. A hash is preceded by maxUnhashedRole+1 instead, so that
// it cannot be mistaken for a name.
func intervalsKey(b, role []byte, a access) []byte {
	if len(role) > maxUnhashedRole {
		sum := sha256.Sum256(role)
		return append(append(append(b, tableIntervals, maxUnhashedRole+1), sum[:]...), byte(a))
	}
	return append(append(append(b, tableIntervals, byte(len(role))), role...), byte(a))
}

// intervalsOf returns the sorted intervals of keys for which permissions allow the access a. Ranges
// that overlap or touch are merged into one.
func intervalsOf(permissions []state.Permission, a access) (merged []interval) {
	var all []interval
	for _, p := range permissions {
		// Skip an invalid range, which an old etcd may have stored.
		allows := p.Type == int32(a) || p.Type == readWrite
		if allows && validRange(p) {
			all = append(all, intervalOf(p))
		}
	}

	slices.SortFunc(all, func(a, b interval) int { return bytes.Compare(a.begin, b.begin) })
	for _, next := range all {
		last := len(merged) - 1
		if last < 0 || !merged[last].reaches(next.begin) {
			merged = append(merged, next)
		} else if merged[last].endsBefore(next) {
			merged[last].end = next.end
		}
	}
	return merged
}

// intervalOf returns the keys of a permission. In etcd's notation, no end means a single key, and
// the end "\x00" means all keys from Key on.
func intervalOf(p state.Permission) interval {
	switch string(p.End) {
	case "":
		return interval{begin: p.Key, end: append(slices.Clip(p.Key), 0)}
	case "\x00":
		return interval{begin: p.Key}
	}
	return interval{begin: p.Key, end: p.End}
}

// reaches reports whether i has key, or ends right at it.
func (i interval) reaches(key []byte) bool { return i.has(key) || bytes.Equal(i.end, key) }

// endsBefore reports whether other reaches further than i.
func (i interval) endsBefore(other interval) bool {
	if i.end == nil {
		return false
	}
	return other.end == nil || bytes.Compare(i.end, other.end) < 0
}

// validRange reports whether p names a single key, all keys from one on, or a range whose end lies
// above its start.
func validRange(p state.Permission) bool {
	return len(p.Key) > 0 && (len(p.End) == 0 || string(p.End) == "\x00" || bytes.Compare(p.Key, p.End) < 0)
}

// intervalAt returns the interval in which a role allows an access to key, or the zero interval.
func (d *draft) intervalAt(role []byte, a access, key []byte) (found interval) {
	// Seek the first interval that ends above key. The scratch buffers serve as the scan's bounds.
	// d.key is the table key for the smallest possible end above key, which is key plus a zero
	// byte. d.value lies after all intervals of this role and access.
	d.key = intervalsKey(d.key[:0], role, a)
	prefixLen := len(d.key)
	d.value = append(append(d.value[:0], d.key...), endless+1)
	d.key = append(append(append(d.key, endsAt), key...), 0)
	d.data.Scan(d.key, d.value, func(end, begin []byte) bool {
		if bytes.Compare(begin, key) <= 0 {
			// Cut the prefix and the marker off the table's key, which leaves the interval's end.
			found = interval{begin, end[prefixLen+1:]}
		}
		return false
	})
	return found
}

func (d *draft) user(name string) (_ state.User, found bool) {
	value := d.get(userKey(d.key[:0], name))
	u, _ := state.ReadUser(value) // the record was validated before it was stored
	return u, value != nil
}

func (d *draft) role(name string) (_ state.Role, found bool) {
	value := d.get(roleKey(d.key[:0], name))
	r, _ := state.ReadRole(value) // the record was validated before it was stored
	return r, value != nil
}

// eachEntry calls yield with the name and the record of each user or each role, depending on table.
// It begins at the name from, and stops when yield returns false.
func (d *draft) eachEntry(table byte, from string, yield func(name, value []byte) bool) {
	d.data.Scan(append([]byte{table}, from...), []byte{table + 1}, func(key, value []byte) bool {
		// Count this read towards the work of the request.
		d.stepBytesRead(len(value))
		return yield(key[1:], value)
	})
}

// setUser stores a user under its name, or removes it if u is nil.
func (d *draft) setUser(name string, u *state.User) error {
	if old, found := d.user(name); found {
		d.authBytes -= old.Size()
	}
	if u == nil {
		d.set(userKey(d.key[:0], name), nil)
		return nil
	}
	d.authBytes += u.Size()
	if !u.Fits() || d.authBytes > state.MaxAuth {
		return mvccwire.ErrAuthTooLarge
	}
	d.set(userKey(d.key[:0], name), u.Append(nil))
	return nil
}

// setRole stores a role under its name, or removes it if r is nil.
func (d *draft) setRole(name string, r *state.Role) error {
	old, found := d.role(name)
	if found {
		d.authBytes -= old.Size()
	}

	var value []byte
	var permissions []state.Permission
	if r != nil {
		d.authBytes += r.Size()
		if !r.Fits() || d.authBytes > state.MaxAuth {
			return mvccwire.ErrAuthTooLarge
		}
		value, permissions = r.Append(nil), r.Permissions
	}

	// Ask for memory for a change of this size. Then store the role, and update its intervals.
	d.reserveChange(len(value))
	d.set(roleKey(d.key[:0], name), value)
	for _, a := range [...]access{reading, writing} {
		d.replaceIntervals(
			intervalsKey(nil, []byte(name), a),
			intervalsOf(old.Permissions, a),
			intervalsOf(permissions, a),
		)
	}
	return nil
}

// replaceIntervals replaces the intervals old with next. prefix comes from intervalsKey, and
// selects the role and the access. It writes only the difference, because granting one permission
// changes few of a role's intervals.
func (d *draft) replaceIntervals(prefix []byte, old, next []interval) {
	key := func(i interval) []byte {
		if i.end == nil {
			return append(append(d.key[:0], prefix...), endless)
		}
		return append(append(append(d.key[:0], prefix...), endsAt), i.end...)
	}
	lacks := func(list []interval, i interval) bool {
		at, found := slices.BinarySearchFunc(list, i, func(a, b interval) int {
			return bytes.Compare(a.begin, b.begin)
		})
		return !found || !bytes.Equal(list[at].end, i.end)
	}
	for _, i := range old {
		if lacks(next, i) {
			d.set(key(i), nil)
		}
	}

	for _, i := range next {
		if lacks(old, i) {
			d.set(key(i), i.begin)
		}
	}
}

// writeAuth writes all users and roles to w, as a part of a snapshot.
func (d *draft) writeAuth(w *state.Writer) (err error) {
	// The keyspace has never had a user or role.
	if d.Auth.Revision == 0 {
		return nil
	}
	d.eachEntry(tableUsers, "", func(_, value []byte) bool {
		u, _ := state.ReadUser(value)
		err = w.User(u)
		return err == nil
	})
	d.eachEntry(tableRoles, "", func(_, value []byte) bool {
		r, _ := state.ReadRole(value)
		err = w.Role(r) // after an error among the users, the Writer returns that error again
		return err == nil
	})
	return err
}
