package mvccwire

import (
	"bytes"
	"encoding/binary"

	"flotilla/internal/format/ownfield"
)

// callerField is the number of the extension field that names a request's Caller.
const callerField = 1001

// callerTag begins a message that has a Caller.
var callerTag = binary.AppendUvarint(nil, callerField<<3|typeBytes)

// callerHead is the length of an encoded Caller before its user's name: one byte for NeedsAuth, and
// eight for Login.
const callerHead = 9

// Caller says on whose behalf a request is made. The node that gets a request finds out who the
// client is, and puts a Caller into the command or query. The keyspace then checks that user's
// rights. A request without a Caller counts as the owner's, who may do everything, and is not
// checked.
type Caller struct {
	// User is empty if the caller has not said who it is.
	User string
	// Login is the Auth revision, which counts the changes of users and roles, at which the user's
	// password was checked. It is 0 if a certificate names the user. A login stops being valid if
	// the user is later recreated or gets a new password, or if Auth is switched on. A Login
	// without a User stands for a token that is not valid.
	Login uint64
	// NeedsAuth says that the caller may do nothing while Auth is off.
	NeedsAuth bool
}

// RequestAs is Request on behalf of a caller. The caller becomes the first field of the message,
// and a keyspace looks for it only there. So message may come from a client: a caller that the
// client has forged in it is ignored.
func RequestAs(op Op, c Caller, message []byte) []byte {
	b := append(make([]byte, 0, 16+callerHead+len(c.User)+len(message)), byte(op))
	b = append(AppendLength(b, callerField, callerHead+len(c.User)), 0)
	if c.NeedsAuth {
		b[len(b)-1] = 1
	}
	return append(append(binary.BigEndian.AppendUint64(b, c.Login), c.User...), message...)
}

// CutCaller returns the caller that a message begins with, and the rest of it. A caller that cannot
// be decoded is one without a name and without rights, never the owner.
func CutCaller(message []byte) (_ Caller, rest []byte, found bool) {
	field, rest, found := cutCallerField(message)
	if !found || len(field) < callerHead {
		return Caller{NeedsAuth: found}, rest, found
	}
	return Caller{
		User:      string(field[callerHead:]),
		Login:     binary.BigEndian.Uint64(field[1:]),
		NeedsAuth: field[0] != 0,
	}, rest, true
}

func cutCallerField(message []byte) (field, rest []byte, found bool) {
	if !bytes.HasPrefix(message, callerTag) {
		return nil, message, false
	}
	f := Fields{Rest: message}
	if !f.Next() {
		// the field is malformed; it stays in rest, so that decoding rest fails
		return nil, message, true
	}
	return f.Bytes, f.Rest, true
}

// AuthCall is a call of etcd's Auth service. Its number is that of its field in etcd's
// InternalRaftRequest.
type AuthCall int

// The calls of OpAuth. Those marked as queries change nothing. Authenticate is not among the calls,
// because the node checks a password itself, against the answer to OpCredentials. The requests of
// UserAdd and UserChangePassword must have the hash in their field hashedPassword, in base64. They
// are refused if they have a plain password.
const (
	AuthEnable           AuthCall = 1000
	AuthDisable          AuthCall = 1011
	AuthStatus           AuthCall = 1013 // query
	UserAdd              AuthCall = 1100
	UserDelete           AuthCall = 1101
	UserGet              AuthCall = 1102 // query
	UserChangePassword   AuthCall = 1103
	UserGrantRole        AuthCall = 1104
	UserRevokeRole       AuthCall = 1105
	UserList             AuthCall = 1106 // query
	RoleList             AuthCall = 1107 // query
	RoleAdd              AuthCall = 1200
	RoleDelete           AuthCall = 1201
	RoleGet              AuthCall = 1202 // query
	RoleGrantPermission  AuthCall = 1203
	RoleRevokePermission AuthCall = 1204
)

// Message returns the message of OpAuth for etcd's request of the call.
func (c AuthCall) Message(request []byte) []byte { return AppendBytes(nil, int(c), request) }

// Need is a right that a caller must have. The query OpPermit does nothing but check one.
type Need int

// The needs.
const (
	NeedUser  Need = iota + 1 // to have a name, and a login that still counts if it has one
	NeedRead                  // to be allowed to read a range
	NeedWrite                 // to be allowed to write a range
	NeedAdmin                 // to have the role root
)

// Permit returns the message of OpPermit. key and end are a range as etcd writes it, and matter
// only for NeedRead and NeedWrite. The response is a Refusal if the caller lacks the right.
// Otherwise it has Credentials in which the fields about a user are empty.
func Permit(need Need, key, end []byte) []byte {
	b := AppendInt(nil, ownfield.PermitNeed, int64(need))
	return AppendBytes(AppendBytes(b, ownfield.PermitKey, key), ownfield.PermitRangeEnd, end)
}

// AskCredentials returns the query of OpCredentials for a user, who may be empty.
func AskCredentials(user string) []byte {
	return AppendBytes([]byte{byte(OpCredentials)}, ownfield.AskCredentialsUser, []byte(user))
}

// Credentials has what is needed to check a login.
type Credentials struct {
	Enabled  bool   // whether Auth is on
	Revision uint64 // the Auth revision, at least 1; it becomes Caller.Login
	HasUsers bool

	Found      bool   // whether the user exists
	Hash       []byte // bcrypt's, of the user's password
	NoPassword bool   // whether the user is known only by certificate
}

// The fields of encoded Credentials.
const (
	credentialsEnabled = iota + 1
	credentialsRevision
	credentialsHasUsers
	credentialsFound
	credentialsHash
	credentialsNoPassword
)

// Append appends c as the message that answers OpCredentials.
func (c Credentials) Append(b []byte) []byte {
	b = AppendBool(b, credentialsEnabled, c.Enabled)
	b = AppendInt(b, credentialsRevision, int64(c.Revision))
	b = AppendBool(b, credentialsHasUsers, c.HasUsers)
	b = AppendBool(b, credentialsFound, c.Found)
	if len(c.Hash) > 0 {
		b = AppendBytes(b, credentialsHash, c.Hash)
	}
	return AppendBool(b, credentialsNoPassword, c.NoPassword)
}

// ReadCredentials decodes the Message that answers OpCredentials or OpPermit. Hash points into
// message.
func ReadCredentials(message []byte) (Credentials, error) {
	var n [credentialsNoPassword + 1]int64
	var b [credentialsHash + 1][]byte
	err := Decode(message, n[:], b[:])
	return Credentials{
		Enabled:    n[credentialsEnabled] != 0,
		Revision:   uint64(n[credentialsRevision]),
		HasUsers:   n[credentialsHasUsers] != 0,
		Found:      n[credentialsFound] != 0,
		Hash:       b[credentialsHash],
		NoPassword: n[credentialsNoPassword] != 0,
	}, err
}
