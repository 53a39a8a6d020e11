package mvcc

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"slices"
	"unicode/utf8"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// authRequest is a request of etcd's Auth service, which manages a keyspace's users and roles.
//
// All calls of that service are encoded with the same operation code, OpAuth. parseAuth decodes a
// call, and serveAuth carries it out on a draft d, which is a working copy of the keyspace's state.
// Users and roles are entries in tables of that state. d.setUser and d.setRole store an entry, or
// delete it if they are given nil. d.caller is the user who has sent the request.
//
// d.Auth.Enabled says whether rights are checked ("Auth is on"). d.Auth.Revision is the Auth
// revision. It counts the changes of users and roles, and is separate from the revision of the
// keys. The token of a login contains the Auth revision at which its password was checked, so that
// later changes can invalidate it.
//
// The checks, their order and their errors follow etcd.
type authRequest struct {
	call       mvccwire.AuthCall
	name       string            // the user or role that the call is about
	role       string            // the role that a user gets or loses
	hash       []byte            // the password's hash, in base64
	noPassword bool              // for a new user
	permission *state.Permission // the permission that a role gets or loses
}

// parseAuth decodes the protobuf message of OpAuth. The message has one field for the call. The
// field's number says which call it is, and its content is etcd's request for that call.
//
// A node may have appended up to three more fields: the caller, the leader's time, and a mark that
// concerns a keyspace which has been replaced (see seal.go). No other field is allowed.
func parseAuth(message []byte) (r authRequest, err error) {
	// Cut off the mark and the caller. Both have been checked before the call gets here.
	message, _ = mvccwire.CutDespiteRetirement(message)
	message, _ = mvccwire.CutOfPresent(message)
	_, message, _ = mvccwire.CutCaller(message)
	f := mvccwire.Fields{Rest: message}
	// indexed by field number; this is the highest
	var fields [etcdfield.AuthUserAddRequestHashedPassword + 1][]byte
	if !f.Next() || f.Bytes == nil || mvccwire.Decode(f.Bytes, nil, fields[:]) != nil {
		return r, mvccwire.ErrMalformed
	}

	// Only the leader's time may follow the call, and Next skips that field.
	if after := f; after.Next() || after.Err != nil {
		return r, mvccwire.ErrMalformed
	}

	r.call = mvccwire.AuthCall(f.Number)
	r.name = string(fields[etcdfield.AnyAuthRequestName])
	password, err := r.readArguments(fields[:])

	// A password in plain text must stay out of the log, so only its hash is accepted.
	if len(password) > 0 {
		return r, mvccwire.ErrMalformed
	}
	// A name that is not UTF-8 would make the list of names unreadable for clients.
	addsName := r.call == mvccwire.UserAdd || r.call == mvccwire.RoleAdd
	if addsName && !utf8.ValidString(r.name) {
		return r, mvccwire.ErrMalformed
	}
	return r, err
}

// readArguments sets the fields of r that depend on the call. fields has etcd's request, by field
// number. If the request has a password in plain text, readArguments returns it.
func (r *authRequest) readArguments(fields [][]byte) (password []byte, err error) {
	switch r.call {
	case mvccwire.UserAdd:
		var options [etcdfield.UserAddOptionsNoPassword + 1]int64
		err = mvccwire.Decode(fields[etcdfield.AuthUserAddRequestOptions], options[:], nil)
		password = fields[etcdfield.AuthUserAddRequestPassword]
		r.hash = fields[etcdfield.AuthUserAddRequestHashedPassword]
		r.noPassword = options[etcdfield.UserAddOptionsNoPassword] != 0
	case mvccwire.UserChangePassword:
		password = fields[etcdfield.AuthUserChangePasswordRequestPassword]
		r.hash = fields[etcdfield.AuthUserChangePasswordRequestHashedPassword]
	case mvccwire.UserGrantRole:
		r.role = string(fields[etcdfield.AuthUserGrantRoleRequestRole])
	case mvccwire.UserRevokeRole:
		r.role = string(fields[etcdfield.AuthUserRevokeRoleRequestRole])
	case mvccwire.RoleGrantPermission:
		if permission := fields[etcdfield.AuthRoleGrantPermissionRequestPerm]; permission != nil {
			r.permission = new(state.Permission)
			*r.permission, err = state.ReadPermission(permission)
		}
	case mvccwire.RoleRevokePermission:
		r.permission = &state.Permission{
			Key: fields[etcdfield.AuthRoleRevokePermissionRequestKey],
			End: fields[etcdfield.AuthRoleRevokePermissionRequestRangeEnd],
		}
	case mvccwire.AuthEnable, mvccwire.AuthDisable, mvccwire.UserDelete, mvccwire.RoleAdd, mvccwire.RoleDelete:
		// These calls have no argument, or only the name.
	default:
		if !r.isQuery() {
			err = mvccwire.ErrMalformed
		}
	}
	return password, err
}

func (r *authRequest) isQuery() bool {
	switch r.call {
	case mvccwire.AuthStatus, mvccwire.UserGet, mvccwire.UserList, mvccwire.RoleGet, mvccwire.RoleList:
		return true
	}
	return false
}

// authRevision returns the Auth revision as etcd counts it. etcd begins at 1, while the stored
// revision is 0 until the first change.
func (h *head) authRevision() uint64 { return max(h.Auth.Revision, 1) }

// serveAuth carries out a command or answers a query of OpAuth. A command comes from the Raft log
// and may write. A query only reads.
func (d *draft) serveAuth(message []byte) error {
	r, err := parseAuth(message)
	// A call that only reads must come as a query, and one that writes as a command.
	if err != nil || r.isQuery() != d.isQuery {
		return mvccwire.ErrMalformed
	}

	// Only an administrator, a user with the role root, may make these calls, as a rule.
	if err := d.permitAdmin(); err != nil && !d.needsNoAdmin(&r) {
		return err
	}

	switch r.call {
	case mvccwire.AuthEnable:
		return d.enableAuth()
	case mvccwire.AuthDisable:
		if d.Auth.Enabled {
			d.Auth.Enabled = false
			d.Auth.Revision++
		}
		return nil
	case mvccwire.UserAdd, mvccwire.UserDelete, mvccwire.UserChangePassword, mvccwire.UserGrantRole,
		mvccwire.UserRevokeRole:
		err = d.changeUser(&r)
	case mvccwire.RoleAdd, mvccwire.RoleDelete, mvccwire.RoleGrantPermission, mvccwire.RoleRevokePermission:
		err = d.changeRole(&r)
	default:
		// The remaining calls are the queries.
		return d.describeAuth(&r)
	}
	d.spillIfFull()
	return err
}

// needsNoAdmin reports whether the caller may make the call r without the role root. Everybody may
// ask whether Auth is on, and users may read their own entry and their own roles.
func (d *draft) needsNoAdmin(r *authRequest) bool {
	switch r.call {
	case mvccwire.AuthStatus:
		return true
	case mvccwire.UserGet:
		return r.name != "" && r.name == d.caller.name
	case mvccwire.RoleGet:
		return d.caller.hasRole(r.name)
	}
	return false
}

// enableAuth turns Auth on. That requires a user root with the role root. As in etcd, it does not
// raise the Auth revision.
func (d *draft) enableAuth() error {
	switch root, found := d.user(state.Root); {
	case d.Auth.Enabled:
		// Enabling Auth again changes nothing.
	case !found:
		return mvccwire.ErrRootUserNotFound
	case !slices.Contains(root.Roles, state.Root):
		return mvccwire.ErrRootRoleMissing
	default:
		// Logins from before the revision EnabledAt are refused.
		d.Auth.Enabled, d.Auth.EnabledAt = true, d.Auth.Revision
	}
	return nil
}

// changeUser carries out a call that adds, deletes or changes a user. It raises the Auth revision
// before its checks. That is safe, because draft.apply undoes all changes of a refused call,
// including those to d.Auth.
func (d *draft) changeUser(r *authRequest) error {
	u, found := d.user(r.name)
	at, isMember := slices.BinarySearch(u.Roles, r.role)
	// Granting a role that the user already has succeeds, and does not raise the Auth revision.
	if r.call == mvccwire.UserGrantRole && isMember && d.canGrant(r.role) {
		return nil
	}

	d.Auth.Revision = d.authRevision() + 1
	if r.call == mvccwire.UserAdd {
		if r.name == "" {
			return mvccwire.ErrUserEmpty
		}
		if found {
			return mvccwire.ErrUserExists
		}
		return d.setPassword(&state.User{Name: r.name, NoPassword: r.noPassword}, r.hash)
	}

	if d.Auth.Enabled && r.removesRoot() {
		return mvccwire.ErrInvalidAuthManagement
	}
	if !found {
		return mvccwire.ErrUserNotFound
	}

	switch r.call {
	case mvccwire.UserDelete:
		return d.setUser(r.name, nil)
	case mvccwire.UserChangePassword:
		return d.setPassword(&u, r.hash)
	case mvccwire.UserGrantRole:
		if !d.canGrant(r.role) {
			return mvccwire.ErrRoleNotFound
		}
		u.Roles = slices.Insert(u.Roles, at, r.role)
	default: // UserRevokeRole
		if !isMember {
			return mvccwire.ErrRoleNotGranted
		}
		u.Roles = slices.Delete(u.Roles, at, at+1)
	}
	return d.setUser(r.name, &u)
}

// removesRoot reports whether r deletes the user root or the role root, or takes that role from
// that user. Such a call is refused while Auth is on.
func (r *authRequest) removesRoot() bool {
	switch r.call {
	case mvccwire.UserDelete, mvccwire.RoleDelete:
		return r.name == state.Root
	case mvccwire.UserRevokeRole:
		return r.name == state.Root && r.role == state.Root
	}
	return false
}

// canGrant reports whether a role can be granted. It must exist, unless it is the role root.
func (d *draft) canGrant(role string) bool { return role == state.Root || d.hasRole(role) }

// hasRole reports whether the keyspace has a role of that name.
func (d *draft) hasRole(name string) bool { return d.get(roleKey(d.key[:0], name)) != nil }

// setPassword stores u with a new password hash. It sets u.Since to the present Auth revision, and
// so ends the user's logins: a login from an earlier revision is refused. A user that was created
// with NoPassword gets no password.
func (d *draft) setPassword(u *state.User, hash []byte) (err error) {
	u.Hash, u.Since = nil, d.Auth.Revision
	if !u.NoPassword {
		u.Hash, err = base64.StdEncoding.AppendDecode(nil, hash)
		if err != nil {
			return mvccwire.ErrNoPasswordUser // etcd gives this error for a malformed hash too
		}
	}
	return d.setUser(u.Name, u)
}

// changeRole carries out a call that adds, deletes or changes a role. Like changeUser, it raises
// the Auth revision first.
func (d *draft) changeRole(r *authRequest) error {
	role, found := d.role(r.name)
	d.Auth.Revision = d.authRevision() + 1
	if r.call == mvccwire.RoleAdd {
		if r.name == "" {
			return mvccwire.ErrRoleEmpty
		}
		if found {
			return mvccwire.ErrRoleExists
		}
		role.Name = r.name
		return d.setRole(r.name, &role)
	}

	if r.call == mvccwire.RoleGrantPermission {
		if r.permission == nil {
			return mvccwire.ErrPermissionNotGiven
		}
		if !validRange(*r.permission) {
			return mvccwire.ErrInvalidAuthManagement
		}
	}
	if d.Auth.Enabled && r.removesRoot() {
		return mvccwire.ErrInvalidAuthManagement
	}
	if !found {
		return mvccwire.ErrRoleNotFound
	}

	switch r.call {
	case mvccwire.RoleDelete:
		return cmp.Or(d.setRole(r.name, nil), d.revokeFromAll(r.name))
	case mvccwire.RoleGrantPermission:
		role.Permissions = withPermission(role.Permissions, *r.permission)
	default: // RoleRevokePermission
		count := len(role.Permissions)
		role.Permissions = slices.DeleteFunc(role.Permissions, func(p state.Permission) bool {
			return sameRange(p, *r.permission)
		})
		if len(role.Permissions) == count {
			return mvccwire.ErrPermissionNotGranted
		}
	}
	return d.setRole(r.name, &role)
}

func sameRange(a, b state.Permission) bool {
	return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.End, b.End)
}

// withPermission adds p to a list that is sorted by key. If the first permission with p's key has
// the same range as p, p replaces it. Otherwise p is inserted after all permissions with that key,
// even if a later one has the same range. etcd does the same.
func withPermission(list []state.Permission, p state.Permission) []state.Permission {
	at, _ := slices.BinarySearchFunc(list, p, func(a, b state.Permission) int {
		return bytes.Compare(a.Key, b.Key)
	})
	if at < len(list) && sameRange(list[at], p) {
		list[at] = p
		return list
	}
	for at < len(list) && bytes.Equal(list[at].Key, p.Key) {
		at++
	}
	return slices.Insert(list, at, p)
}

// revokeFromAll takes a role from all users that have it. The tables must not change during a scan.
// So each scan stops at the first such user, and a new scan begins after that user is changed.
func (d *draft) revokeFromAll(role string) error {
	for from := ""; ; {
		var u state.User
		at, isMember := 0, false
		d.eachEntry(tableUsers, from, func(_, value []byte) bool {
			u, _ = state.ReadUser(value)
			at, isMember = slices.BinarySearch(u.Roles, role)
			return !isMember
		})
		// Stop if no user with the role is left, or if a read of the file has failed. Such a
		// failure stays in d.data.Err, which is checked after the command.
		if !isMember || d.data.Err != nil {
			return nil
		}

		u.Roles = slices.Delete(u.Roles, at, at+1)
		// The next scan begins just after this user.
		from = u.Name + "\x00"
		// A role may have very many users. So reserveChange accounts for the memory of each change,
		// and spillIfFull writes the changes to the file if they take too much memory.
		d.reserveChange(int(u.Size()))
		if err := d.setUser(u.Name, &u); err != nil {
			return err
		}
		d.spillIfFull()
	}
}

// describeAuth answers a query of the Auth service. It appends the encoded response to d.out.
func (d *draft) describeAuth(r *authRequest) error {
	var items [][]byte
	var field int // the field of the response that gets the items
	switch r.call {
	case mvccwire.AuthStatus:
		d.out = mvccwire.AppendBool(d.out, etcdfield.AuthStatusResponseEnabled, d.Auth.Enabled)
		d.out = mvccwire.AppendInt(d.out, etcdfield.AuthStatusResponseAuthRevision, int64(d.authRevision()))
		return nil
	case mvccwire.UserList:
		return d.listNames(etcdfield.AuthUserListResponseUsers, tableUsers)
	case mvccwire.RoleList:
		return d.listNames(etcdfield.AuthRoleListResponseRoles, tableRoles)
	case mvccwire.UserGet:
		u, found := d.user(r.name)
		if !found {
			return mvccwire.ErrUserNotFound
		}
		field = etcdfield.AuthUserGetResponseRoles
		for _, role := range u.Roles {
			items = append(items, []byte(role))
		}
	case mvccwire.RoleGet:
		role, found := d.role(r.name)
		if !found {
			return mvccwire.ErrRoleNotFound
		} else if r.name == state.Root {
			// The role root may read and write all keys, whatever it was granted. In etcd's
			// notation, an End of one zero byte means that the range has no end.
			role.Permissions = []state.Permission{{Type: readWrite, End: []byte{0}}}
		}
		field = etcdfield.AuthRoleGetResponsePerm
		for _, p := range role.Permissions {
			items = append(items, p.Append(nil))
		}
	}
	return d.appendList(field, slices.Values(items))
}

// listNames appends the names of all entries in a table to d.out, as the given field of the
// response.
func (d *draft) listNames(field int, table byte) error {
	return d.appendList(field, func(yield func([]byte) bool) {
		d.eachEntry(table, "", func(name, _ []byte) bool { return yield(name) })
	})
}
