package state

import (
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// Root is the name of the role that may do everything, and of the user who must have it while Auth
// is on.
const Root = "root"

// These are the limits for users and roles, in bytes as their Size methods count them. The text of
// mvccwire.ErrAuthTooLarge repeats the numbers.
const (
	MaxAuth = 16 << 20 // all users and roles of a keyspace
	MaxUser = 64 << 10
	MaxRole = 1 << 20
	MaxName = 1 << 10
)

// These bytes count towards Size in addition to names, hashes and keys: authOverhead for each user,
// role and permission, and membershipOverhead for each role of a user.
const (
	authOverhead       = 64
	membershipOverhead = 8
)

// Auth is the state of etcd's access control in a keyspace. It is part of the Head, the fixed
// fields that begin a keyspace's saved state, and is zero until the first change to a user or role.
//
// While Enabled is true ("Auth is on"), the keyspace checks its callers' rights. A user has roles,
// and a role has permissions for ranges of keys. Revision, the Auth revision, counts the changes to
// users and roles, and is separate from the revision of the keys. A login carries the Auth revision
// at which it was made. It is invalid if that is below EnabledAt, or below the Since of its user.
//
// Users, roles and permissions are encoded as etcd's protobuf messages, whose field numbers are in
// package etcdfield.
type Auth struct {
	Revision  uint64 // as in etcd, it counts from 1; 0 means that nothing has changed yet
	Enabled   bool
	EnabledAt uint64 // the Revision at which Auth was last switched on
}

// User is one of etcd's users.
type User struct {
	Name       string
	Hash       []byte   // the bcrypt hash of the password
	Roles      []string // sorted by name
	NoPassword bool
	// Since is the Auth revision at which the user's password was set. Earlier logins are invalid.
	Since uint64
}

// Role is one of etcd's roles.
type Role struct {
	Name        string
	Permissions []Permission
}

// Permission allows reading, writing or both in a range of keys. Key and End give the range as in
// etcd's RangeRequest.
type Permission struct {
	Type     int32 // as in etcd: 0 read, 1 write, 2 both
	Key, End []byte
}

// These are the numbers of two fields of an encoded User. A check of rights reads just those,
// without decoding the rest.
const (
	UserRoleField  = etcdfield.UserRoles
	UserSinceField = 5 // flotilla's own, after the fields of etcd's User
)

// Size returns the number of bytes that u counts towards the quota and MaxAuth.
func (u User) Size() int64 {
	size := authOverhead + len(u.Name) + len(u.Hash)
	for _, role := range u.Roles {
		size += membershipOverhead + len(role)
	}
	return int64(size)
}

// Size returns the number of bytes that r counts towards the quota and MaxAuth.
func (r Role) Size() int64 {
	size := authOverhead + len(r.Name)
	for _, p := range r.Permissions {
		size += authOverhead + len(p.Key) + len(p.End)
	}
	return int64(size)
}

// Fits reports whether u is within the limits for one user.
func (u User) Fits() bool { return len(u.Name) <= MaxName && u.Size() <= MaxUser }

// Fits reports whether r is within the limits for one role.
func (r Role) Fits() bool { return len(r.Name) <= MaxName && r.Size() <= MaxRole }

// Append appends u as etcd stores it, and Since as a further field unless it is 0.
func (u User) Append(b []byte) []byte {
	b = mvccwire.AppendBytes(b, etcdfield.UserName, []byte(u.Name))
	b = appendUnlessEmpty(b, etcdfield.UserPassword, u.Hash)
	for _, role := range u.Roles {
		b = mvccwire.AppendBytes(b, UserRoleField, []byte(role))
	}
	b = mvccwire.AppendBytes(
		b,
		etcdfield.UserOptions,
		mvccwire.AppendBool(nil, etcdfield.UserAddOptionsNoPassword, u.NoPassword),
	)
	return mvccwire.AppendInt(b, UserSinceField, int64(u.Since))
}

// Append appends r as etcd stores it.
func (r Role) Append(b []byte) []byte {
	b = mvccwire.AppendBytes(b, etcdfield.RoleName, []byte(r.Name))
	for _, p := range r.Permissions {
		b = mvccwire.AppendBytes(b, etcdfield.RoleKeyPermission, p.Append(nil))
	}
	return b
}

// Append appends p, encoded as etcd's message Permission.
func (p Permission) Append(b []byte) []byte {
	b = mvccwire.AppendInt(b, etcdfield.PermissionPermType, int64(p.Type))
	b = appendUnlessEmpty(b, etcdfield.PermissionKey, p.Key)
	return appendUnlessEmpty(b, etcdfield.PermissionRangeEnd, p.End)
}

func appendUnlessEmpty(b []byte, number int, v []byte) []byte {
	if len(v) == 0 {
		return b
	}
	return mvccwire.AppendBytes(b, number, v)
}

// ReadUser decodes what User.Append wrote. The result's Hash shares memory with message.
func ReadUser(message []byte) (User, error) {
	// Decode puts each field at the index of its number: integers in n, and bytes in b.
	var n [UserSinceField + 1]int64
	var b [etcdfield.UserOptions + 1][]byte
	var options [etcdfield.UserAddOptionsNoPassword + 1]int64
	if mvccwire.Decode(message, n[:], b[:]) != nil ||
		mvccwire.Decode(b[etcdfield.UserOptions], options[:], nil) != nil {
		return User{}, invalid("malformed user")
	}

	u := User{
		Name:       string(b[etcdfield.UserName]),
		Hash:       b[etcdfield.UserPassword],
		NoPassword: options[etcdfield.UserAddOptionsNoPassword] != 0,
		Since:      uint64(n[UserSinceField]),
	}
	// The roles are a repeated field, so collect them in a second pass. Stop once there are more
	// than fit into MaxUser, because such a user is refused anyway.
	for f := (mvccwire.Fields{Rest: message}); f.Next() && len(u.Roles) <= MaxUser/membershipOverhead; {
		if f.Number == UserRoleField && f.Bytes != nil {
			u.Roles = append(u.Roles, string(f.Bytes))
		}
	}
	return u, nil
}

// ReadRole decodes what Role.Append wrote. The keys of its permissions share memory with message.
// It stops once there are more permissions than fit into MaxRole, because such a role is
// refused anyway.
func ReadRole(message []byte) (r Role, err error) {
	f := mvccwire.Fields{Rest: message}
	for err == nil && f.Next() && len(r.Permissions) <= MaxRole/authOverhead {
		if f.Number == etcdfield.RoleName && f.Bytes != nil {
			r.Name = string(f.Bytes)
		} else if f.Number == etcdfield.RoleKeyPermission && f.Bytes != nil {
			var p Permission
			p, err = ReadPermission(f.Bytes)
			r.Permissions = append(r.Permissions, p)
		}
	}
	if err != nil || f.Err != nil {
		return Role{}, invalid("malformed role")
	}
	return r, nil
}

// ReadPermission decodes what Permission.Append wrote. Key and End share memory with message.
func ReadPermission(message []byte) (Permission, error) {
	var n [etcdfield.PermissionPermType + 1]int64
	var b [etcdfield.PermissionRangeEnd + 1][]byte
	err := mvccwire.Decode(message, n[:], b[:])
	return Permission{
		Type: int32(n[etcdfield.PermissionPermType]),
		Key:  b[etcdfield.PermissionKey],
		End:  b[etcdfield.PermissionRangeEnd],
	}, err
}

func (a Auth) valid() bool {
	return a.Revision <= maxRevision && a.EnabledAt <= a.Revision && (a.Revision > 0 || !a.Enabled)
}

// authRules is the part of the type rules (state.go) that remembers the users and roles so far.
// rules validates a stream, which is a keyspace's saved state, while it is written or read. Each
// admit method checks the stream's next item. After the head, a stream must have all users, sorted
// by name, and then all roles, sorted by name. The leases and the records of keys come only after
// those.
type authRules struct {
	lastUser, lastRole string // the names of the last user and the last role, or ""
	// authSize is the total Size of the users and roles so far.
	authSize int64
	// hasRoot says that a user root with the role root was among them.
	hasRoot bool
}

// admitUser checks the next user. It must sort after the previous user, come before all roles, have
// no password from a future Auth revision, and be within the limits.
func (r *rules) admitUser(u User) error {
	inOrder := u.Name > r.lastUser && r.lastRole == ""
	passwordFromFuture := u.Since > r.head.Auth.Revision
	if !inOrder || passwordFromFuture || !u.Fits() {
		return invalid("user %.40q is out of order or too large", u.Name)
	}
	for i := 1; i < len(u.Roles); i++ {
		if u.Roles[i] <= u.Roles[i-1] {
			return invalid("the roles of user %.40q are out of order", u.Name)
		}
	}
	r.lastUser = u.Name
	if u.Name == Root && slices.Contains(u.Roles, Root) {
		r.hasRoot = true
	}
	return r.admitAuth(u.Size())
}

func (r *rules) admitRole(role Role) error {
	if role.Name <= r.lastRole || !role.Fits() {
		return invalid("role %.40q is out of order or too large", role.Name)
	}
	r.lastRole = role.Name
	return r.admitAuth(role.Size())
}

// admitAuth adds the size of a user or role to the total. It refuses the user or role if the
// stream's head has no Auth revision, or if a lease or a record has come before it.
func (r *rules) admitAuth(size int64) error {
	r.authSize += size
	if r.head.Auth.Revision == 0 || r.pastRoles() || r.authSize > MaxAuth {
		return invalid("users and roles are out of place or too large")
	}
	return nil
}

// admitEnd is called at the end of the stream. It refuses a keyspace that has Auth on but no
// administrator. That also catches a copy that has kept Auth on but left the users out.
func (r *rules) admitEnd() error {
	if r.head.Auth.Enabled && !r.hasRoot {
		return invalid("Auth is on, but there is no user root with the role root")
	}
	return nil
}
