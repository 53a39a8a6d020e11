package mvccwire

import "strconv"

// Refusal is the error with which a keyspace refuses a request. A refused request has changed no
// key and no lease; ErrAnswerDropped is the only exception. Where etcd has the same error, the text
// and the gRPC code are etcd's.
//
// ErrRetired comes from a keyspace that a restore has replaced by another. The refusals from
// ErrFollowing on concern a keyspace that has a link: it follows a source by replaying the source's
// changes.
type Refusal byte

// These are the refusals. Nodes send them to each other as numbers, so their order must not change.
// The table refusals below has the text and the gRPC code of each.
const (
	ErrMalformed Refusal = iota + 1
	ErrEmptyKey
	ErrKeyNotFound
	ErrValueProvided
	ErrLeaseProvided
	ErrTooManyOps
	ErrDuplicateKey
	ErrInvalidSortOption
	ErrCompacted
	ErrFutureRevision
	ErrNoSpace
	ErrLeaseNotFound
	ErrLeaseExists
	ErrLeaseTTLTooLarge
	ErrCorrupt
	ErrAnswerTooLarge
	ErrTooManyAlarms
	ErrStreamSorted
	ErrStreamFiltered
	ErrAnswerDropped // unlike the others, this command has taken effect
	ErrTooMuchWork
	ErrRootUserNotFound
	ErrRootRoleMissing
	ErrUserExists
	ErrUserEmpty
	ErrUserNotFound
	ErrRoleExists
	ErrRoleNotFound
	ErrRoleEmpty
	ErrAuthFailed
	ErrPermissionNotGiven
	ErrPermissionDenied
	ErrRoleNotGranted
	ErrPermissionNotGranted
	ErrAuthNotEnabled
	ErrInvalidAuthToken
	ErrInvalidAuthManagement
	ErrNoPasswordUser
	ErrAuthTooLarge
	ErrRetired
	ErrFollowing
	ErrDiverged
	ErrCopying
	ErrUsersLinked
	ErrBehindSource
	ErrLinkChanged
	ErrOutOfOrder
	ErrSealed
)

// These are the status codes of gRPC that the refusals use.
const (
	unknown            = 2
	invalidArgument    = 3
	notFound           = 5
	permissionDenied   = 7
	resourceExhausted  = 8
	failedPrecondition = 9
	outOfRange         = 11
	unimplemented      = 12
	unavailable        = 14
	dataLoss           = 15
	unauthenticated    = 16
)

var refusals = [...]struct {
	code uint32
	text string
}{
	ErrMalformed:         {invalidArgument, "flotilla: malformed request"},
	ErrEmptyKey:          {invalidArgument, "etcdserver: key is not provided"},
	ErrKeyNotFound:       {invalidArgument, "etcdserver: key not found"},
	ErrValueProvided:     {invalidArgument, "etcdserver: value is provided"},
	ErrLeaseProvided:     {invalidArgument, "etcdserver: lease is provided"},
	ErrTooManyOps:        {invalidArgument, "etcdserver: too many operations in txn request"},
	ErrDuplicateKey:      {invalidArgument, "etcdserver: duplicate key given in txn request"},
	ErrInvalidSortOption: {invalidArgument, "etcdserver: invalid sort option"},
	ErrCompacted:         {outOfRange, "etcdserver: mvcc: required revision has been compacted"},
	ErrFutureRevision:    {outOfRange, "etcdserver: mvcc: required revision is a future revision"},
	ErrNoSpace:           {resourceExhausted, "etcdserver: mvcc: database space exceeded"},
	ErrLeaseNotFound:     {notFound, "etcdserver: requested lease not found"},
	ErrLeaseExists:       {failedPrecondition, "etcdserver: lease already exists"},
	ErrLeaseTTLTooLarge:  {outOfRange, "etcdserver: too large lease TTL"},
	ErrCorrupt:           {dataLoss, "etcdserver: corrupt cluster"},
	ErrAnswerTooLarge:    {resourceExhausted, "flotilla: the answer would be too large (a write returns 64 MiB at most, a read 1 GiB): take fewer keys at a time, or leave out prev_kv"},
	ErrTooManyAlarms:     {resourceExhausted, "flotilla: too many alarms: disarm some"},
	ErrStreamSorted:      {unimplemented, "RangeStream does not support custom sort orders"},
	ErrStreamFiltered:    {unimplemented, "RangeStream does not support revision filters"},
	ErrAnswerDropped:     {unavailable, "flotilla: the request was applied, but its answer was dropped: too many large answers at a time"},
	ErrTooMuchWork:       {resourceExhausted, "flotilla: the transaction reads too much: split it, or narrow its ranges"},

	ErrRootUserNotFound:      {failedPrecondition, "etcdserver: root user does not exist"},
	ErrRootRoleMissing:       {failedPrecondition, "etcdserver: root user does not have root role"},
	ErrUserExists:            {failedPrecondition, "etcdserver: user name already exists"},
	ErrUserEmpty:             {invalidArgument, "etcdserver: user name is empty"},
	ErrUserNotFound:          {failedPrecondition, "etcdserver: user name not found"},
	ErrRoleExists:            {failedPrecondition, "etcdserver: role name already exists"},
	ErrRoleNotFound:          {failedPrecondition, "etcdserver: role name not found"},
	ErrRoleEmpty:             {invalidArgument, "etcdserver: role name is empty"},
	ErrAuthFailed:            {invalidArgument, "etcdserver: authentication failed, invalid user ID or password"},
	ErrPermissionNotGiven:    {invalidArgument, "etcdserver: permission not given"},
	ErrPermissionDenied:      {permissionDenied, "etcdserver: permission denied"},
	ErrRoleNotGranted:        {failedPrecondition, "etcdserver: role is not granted to the user"},
	ErrPermissionNotGranted:  {failedPrecondition, "etcdserver: permission is not granted to the role"},
	ErrAuthNotEnabled:        {failedPrecondition, "etcdserver: authentication is not enabled"},
	ErrInvalidAuthToken:      {unauthenticated, "etcdserver: invalid auth token"},
	ErrInvalidAuthManagement: {invalidArgument, "etcdserver: invalid auth management"},
	ErrNoPasswordUser:        {unknown, "auth: authentication failed, password was given for no password user"},
	ErrAuthTooLarge:          {resourceExhausted, "flotilla: too many users, roles or permissions (they may take 16 MiB in a keyspace, 64 KiB for one user, 1 MiB for one role and 1 KiB for a name): remove some"},

	ErrRetired: {unavailable, "flotilla: the keyspace has been restored, and this node has not heard of it: try again, or use another"},

	ErrFollowing:    {failedPrecondition, "flotilla: the keyspace follows a source, and serves only serializable reads and watches: use the source until `flotilla keyspace switch`, or follow with --forward"},
	ErrDiverged:     {failedPrecondition, "flotilla: the keyspace has diverged from the source that it followed: use the source, and see `flotilla keyspace show`"},
	ErrCopying:      {unavailable, "flotilla: the keyspace is still being copied from its source"},
	ErrUsersLinked:  {failedPrecondition, "flotilla: users and roles come from the keyspace's source, and cannot be changed here until `flotilla keyspace finish`"},
	ErrBehindSource: {unavailable, "flotilla: the keyspace has not caught up with its source: try again"},
	ErrLinkChanged:  {failedPrecondition, "flotilla: the keyspace's leader or the state of its link has changed"},
	ErrOutOfOrder: {failedPrecondition, "flotilla: the replayed changes do not follow on from the keyspace's " +
		"current revision"},

	ErrSealed: {unavailable, "flotilla: the keyspace is being replaced or deleted: try again"},
}

// known reports whether the table refusals has an entry for r.
func (r Refusal) known() bool { return r > 0 && int(r) < len(refusals) }

// Error returns the text of the refusal. Clients recognize an error by comparing this text.
func (r Refusal) Error() string {
	if !r.known() {
		return "flotilla: refusal " + strconv.Itoa(int(r))
	}
	return refusals[r].text
}

// Code returns the number of the gRPC status code.
func (r Refusal) Code() uint32 {
	if !r.known() {
		return unknown
	}
	return refusals[r].code
}
