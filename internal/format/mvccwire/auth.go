package mvccwire

import (
	"bytes"
	"encoding/binary"

	"flotilla/internal/format/ownfield"
)

// callerField is the number of the protobuf field that holds a request's Caller. It is flotilla's
// addition to etcd's messages.
const callerField = 1001

// callerTag is the protobuf tag of callerField. A message that has a Caller begins with it.
var callerTag = binary.AppendUvarint(nil, callerField<<3|typeBytes)

// callerHead is the length of an encoded Caller before its user's name: one byte for NeedsAuth, and
// eight for Login.
const callerHead = 9

// Caller says on whose behalf a request is made.
//
// A request is an Op followed by a protobuf message. The node that gets a request finds out who the
// client is, and puts a Caller at the start of the message (RequestAs). The keyspace takes it off
// again (CutCaller), and checks that user's rights. A request without a Caller is not checked. It
// counts as coming from the keyspace's owner, who may do everything.
//
// In this file, "Auth" is etcd's system of users and roles, which a keyspace can switch on or off.
// The "Auth revision" counts the changes of users and roles.
type Caller struct {
	// User is empty if the caller has not said who it is.
	User string
	// Login is the Auth revision at which the user's password was checked. It is 0 if a certificate
	// names the user. A login stops being valid if the user is later recreated or gets a new
	// password, or if Auth is switched on. A Login other than 0 with an empty User means that the
	// client has sent an invalid token.
	Login uint64
	// NeedsAuth says that the caller may do nothing while Auth is off.
	NeedsAuth bool
}

// RequestAs is like Request, but makes the request on behalf of c. The caller becomes the first
// field of the message, and a keyspace looks for it only there. So message may safely come from a
// client: a caller that the client has forged in it is ignored.
func RequestAs(op Op, c Caller, message []byte) []byte {
	// The layout is: op, the field's tag and length, NeedsAuth (1 byte), Login (8 bytes), User,
	// message. The extra 16 bytes are ample room for op, tag and length.
	b := append(make([]byte, 0, 16+callerHead+len(c.User)+len(message)), byte(op))
	b = AppendLength(b, callerField, callerHead+len(c.User))
	var needsAuth byte
	if c.NeedsAuth {
		needsAuth = 1
	}
	b = append(b, needsAuth)
	b = binary.BigEndian.AppendUint64(b, c.Login)
	b = append(b, c.User...)
	return append(b, message...)
}

// CutCaller returns the caller that a message begins with, and the rest of the message. If the
// caller cannot be decoded, the result has no name and has NeedsAuth set. It thus has no rights,
// and is never mistaken for the owner.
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

// These are the calls that OpAuth carries. Those marked as queries change nothing. Authenticate is
// not among the calls, because the node checks a password itself, against the answer to
// OpCredentials. The requests of UserAdd and UserChangePassword must have the password's hash in
// their field hashedPassword, in base64. They are refused if they have a plain password.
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

// Message wraps request, which is etcd's encoded request for the call c, in a message for OpAuth.
func (c AuthCall) Message(request []byte) []byte { return AppendBytes(nil, int(c), request) }

// Need is a right that a caller must have. The query OpPermit checks whether a caller has such a
// right, and does nothing else.
type Need int

// These are the rights that OpPermit can check.
const (
	NeedUser  Need = iota + 1 // to be a named user whose login, if any, is still valid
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

// AskCredentials returns the query (OpCredentials) that asks for the Credentials of user. The name
// may be empty.
func AskCredentials(user string) []byte {
	return AppendBytes([]byte{byte(OpCredentials)}, ownfield.AskCredentialsUser, []byte(user))
}

// Credentials is what a node needs to check a login. The first three fields describe the keyspace,
// and the others the user that was asked for.
type Credentials struct {
	Enabled  bool   // whether Auth is on
	Revision uint64 // the Auth revision, at least 1; it becomes Caller.Login
	HasUsers bool

	Found      bool   // whether the user exists
	Hash       []byte // the bcrypt hash of the user's password
	NoPassword bool   // whether the user is known only by certificate
}

// These are the protobuf field numbers of encoded Credentials.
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
	var ints [credentialsNoPassword + 1]int64
	var blobs [credentialsHash + 1][]byte
	err := Decode(message, ints[:], blobs[:])
	return Credentials{
		Enabled:    ints[credentialsEnabled] != 0,
		Revision:   uint64(ints[credentialsRevision]),
		HasUsers:   ints[credentialsHasUsers] != 0,
		Found:      ints[credentialsFound] != 0,
		Hash:       blobs[credentialsHash],
		NoPassword: ints[credentialsNoPassword] != 0,
	}, err
}
