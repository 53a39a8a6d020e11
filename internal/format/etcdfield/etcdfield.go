// Package etcdfield names the fields of etcd's protobuf messages. A keyspace reads and writes those
// messages without generated types, so that a request stays encoded from the client to the state
// machine, and so that embedders compile no protobuf library.
//
// A constant is the name of the message followed by that of the field: PutRequestLease is the field
// lease of PutRequest. Only the fields in use are here. TestEveryFieldHasEtcdsNumber in server/etcd
// reads this package and compares each constant with etcd's descriptors. Package ownfield does the
// same naming for flotilla's own messages.
package etcdfield

// Fields that have the same number in a whole family of messages.
const (
	// AnyResponseHeader is the header of every response that has one.
	AnyResponseHeader = 1
	// AnyAuthRequestName is the user or role that a request of the Auth service is about.
	AnyAuthRequestName = 1
)

// Fields of mvccpb.KeyValue.
const (
	KeyValueKey            = 1
	KeyValueCreateRevision = 2
	KeyValueModRevision    = 3
	KeyValueVersion        = 4
	KeyValueValue          = 5
	KeyValueLease          = 6
)

// Fields of mvccpb.Event.
const (
	EventType   = 1
	EventKv     = 2
	EventPrevKv = 3
)

// Fields of etcdserverpb.ResponseHeader.
const (
	ResponseHeaderClusterID = 1
	ResponseHeaderMemberID  = 2
	ResponseHeaderRevision  = 3
	ResponseHeaderRaftTerm  = 4
)

// Fields of etcdserverpb.RangeRequest.
const (
	RangeRequestKey               = 1
	RangeRequestRangeEnd          = 2
	RangeRequestLimit             = 3
	RangeRequestRevision          = 4
	RangeRequestSortOrder         = 5
	RangeRequestSortTarget        = 6
	RangeRequestSerializable      = 7
	RangeRequestKeysOnly          = 8
	RangeRequestCountOnly         = 9
	RangeRequestMinModRevision    = 10
	RangeRequestMaxModRevision    = 11
	RangeRequestMinCreateRevision = 12
	RangeRequestMaxCreateRevision = 13
)

// Fields of etcdserverpb.RangeResponse.
const (
	RangeResponseKvs   = 2
	RangeResponseMore  = 3
	RangeResponseCount = 4
)

// Fields of etcdserverpb.PutRequest.
const (
	PutRequestKey         = 1
	PutRequestValue       = 2
	PutRequestLease       = 3
	PutRequestPrevKv      = 4
	PutRequestIgnoreValue = 5
	PutRequestIgnoreLease = 6
)

// PutResponsePrevKv is a field of etcdserverpb.PutResponse.
const PutResponsePrevKv = 2

// Fields of etcdserverpb.DeleteRangeRequest.
const (
	DeleteRangeRequestKey      = 1
	DeleteRangeRequestRangeEnd = 2
	DeleteRangeRequestPrevKv   = 3
)

// Fields of etcdserverpb.DeleteRangeResponse.
const (
	DeleteRangeResponseDeleted = 2
	DeleteRangeResponsePrevKvs = 3
)

// Fields of etcdserverpb.RequestOp.
const (
	RequestOpRequestRange       = 1
	RequestOpRequestPut         = 2
	RequestOpRequestDeleteRange = 3
	RequestOpRequestTxn         = 4
)

// Fields of etcdserverpb.ResponseOp.
const (
	ResponseOpResponseRange       = 1
	ResponseOpResponsePut         = 2
	ResponseOpResponseDeleteRange = 3
	ResponseOpResponseTxn         = 4
)

// Fields of etcdserverpb.Compare.
const (
	CompareResult      = 1
	CompareTarget      = 2
	CompareKey         = 3
	CompareVersion     = 4
	CompareModRevision = 6
	CompareValue       = 7
	CompareLease       = 8
	CompareRangeEnd    = 64
)

// Fields of etcdserverpb.TxnRequest.
const (
	TxnRequestCompare = 1
	TxnRequestSuccess = 2
	TxnRequestFailure = 3
)

// Fields of etcdserverpb.TxnResponse.
const (
	TxnResponseSucceeded = 2
	TxnResponseResponses = 3
)

// CompactionRequestRevision is a field of etcdserverpb.CompactionRequest.
const CompactionRequestRevision = 1

// HashKVRequestRevision is a field of etcdserverpb.HashKVRequest.
const HashKVRequestRevision = 1

// Fields of etcdserverpb.HashKVResponse.
const (
	HashKVResponseHash            = 2
	HashKVResponseCompactRevision = 3
	HashKVResponseHashRevision    = 4
)

// HashResponseHash is a field of etcdserverpb.HashResponse.
const HashResponseHash = 2

// Fields of etcdserverpb.WatchResponse.
const (
	WatchResponseWatchID         = 2
	WatchResponseCreated         = 3
	WatchResponseCanceled        = 4
	WatchResponseCompactRevision = 5
	WatchResponseCancelReason    = 6
	WatchResponseFragment        = 7
	WatchResponseEvents          = 11
)

// Fields of etcdserverpb.LeaseGrantRequest.
const (
	LeaseGrantRequestTTL = 1
	LeaseGrantRequestID  = 2
)

// Fields of etcdserverpb.LeaseGrantResponse.
const (
	LeaseGrantResponseID  = 2
	LeaseGrantResponseTTL = 3
)

// LeaseRevokeRequestID is a field of etcdserverpb.LeaseRevokeRequest.
const LeaseRevokeRequestID = 1

// LeaseKeepAliveRequestID is a field of etcdserverpb.LeaseKeepAliveRequest.
const LeaseKeepAliveRequestID = 1

// Fields of etcdserverpb.LeaseKeepAliveResponse.
const (
	LeaseKeepAliveResponseID  = 2
	LeaseKeepAliveResponseTTL = 3
)

// Fields of etcdserverpb.LeaseTimeToLiveRequest.
const (
	LeaseTimeToLiveRequestID   = 1
	LeaseTimeToLiveRequestKeys = 2
)

// Fields of etcdserverpb.LeaseTimeToLiveResponse.
const (
	LeaseTimeToLiveResponseID         = 2
	LeaseTimeToLiveResponseTTL        = 3
	LeaseTimeToLiveResponseGrantedTTL = 4
	LeaseTimeToLiveResponseKeys       = 5
)

// LeaseStatusID is a field of etcdserverpb.LeaseStatus.
const LeaseStatusID = 1

// LeaseLeasesResponseLeases is a field of etcdserverpb.LeaseLeasesResponse.
const LeaseLeasesResponseLeases = 2

// Fields of etcdserverpb.AlarmRequest.
const (
	AlarmRequestAction   = 1
	AlarmRequestMemberID = 2
	AlarmRequestAlarm    = 3
)

// Fields of etcdserverpb.AlarmMember.
const (
	AlarmMemberMemberID = 1
	AlarmMemberAlarm    = 2
)

// AlarmResponseAlarms is a field of etcdserverpb.AlarmResponse.
const AlarmResponseAlarms = 2

// Fields of etcdserverpb.AuthUserAddRequest.
const (
	AuthUserAddRequestPassword       = 2
	AuthUserAddRequestOptions        = 3
	AuthUserAddRequestHashedPassword = 4
)

// Fields of etcdserverpb.AuthUserChangePasswordRequest.
const (
	AuthUserChangePasswordRequestPassword       = 2
	AuthUserChangePasswordRequestHashedPassword = 3
)

// AuthUserGrantRoleRequestRole is a field of etcdserverpb.AuthUserGrantRoleRequest.
const AuthUserGrantRoleRequestRole = 2

// AuthUserRevokeRoleRequestRole is a field of etcdserverpb.AuthUserRevokeRoleRequest.
const AuthUserRevokeRoleRequestRole = 2

// AuthRoleGrantPermissionRequestPerm is a field of etcdserverpb.AuthRoleGrantPermissionRequest.
const AuthRoleGrantPermissionRequestPerm = 2

// Fields of etcdserverpb.AuthRoleRevokePermissionRequest.
const (
	AuthRoleRevokePermissionRequestKey      = 2
	AuthRoleRevokePermissionRequestRangeEnd = 3
)

// Fields of etcdserverpb.AuthStatusResponse.
const (
	AuthStatusResponseEnabled      = 2
	AuthStatusResponseAuthRevision = 3
)

// AuthUserGetResponseRoles is a field of etcdserverpb.AuthUserGetResponse.
const AuthUserGetResponseRoles = 2

// AuthRoleGetResponsePerm is a field of etcdserverpb.AuthRoleGetResponse.
const AuthRoleGetResponsePerm = 2

// AuthRoleListResponseRoles is a field of etcdserverpb.AuthRoleListResponse.
const AuthRoleListResponseRoles = 2

// AuthUserListResponseUsers is a field of etcdserverpb.AuthUserListResponse.
const AuthUserListResponseUsers = 2

// RangeStreamResponseRangeResponse is a field of etcdserverpb.RangeStreamResponse.
const RangeStreamResponseRangeResponse = 1

// UserAddOptionsNoPassword is a field of authpb.UserAddOptions.
const UserAddOptionsNoPassword = 1

// Fields of authpb.User.
const (
	UserName     = 1
	UserPassword = 2
	UserRoles    = 3
	UserOptions  = 4
)

// Fields of authpb.Permission.
const (
	PermissionPermType = 1
	PermissionKey      = 2
	PermissionRangeEnd = 3
)

// Fields of authpb.Role.
const (
	RoleName          = 1
	RoleKeyPermission = 2
)

// LockResponseKey is a field of v3lockpb.LockResponse.
const LockResponseKey = 2

// Fields of v3electionpb.CampaignRequest.
const (
	CampaignRequestName  = 1
	CampaignRequestLease = 2
	CampaignRequestValue = 3
)

// CampaignResponseLeader is a field of v3electionpb.CampaignResponse.
const CampaignResponseLeader = 2

// Fields of v3electionpb.LeaderKey.
const (
	LeaderKeyName  = 1
	LeaderKeyKey   = 2
	LeaderKeyRev   = 3
	LeaderKeyLease = 4
)

// LeaderRequestName is a field of v3electionpb.LeaderRequest.
const LeaderRequestName = 1

// LeaderResponseKv is a field of v3electionpb.LeaderResponse.
const LeaderResponseKv = 2

// Fields of v3electionpb.ProclaimRequest.
const (
	ProclaimRequestLeader = 1
	ProclaimRequestValue  = 2
)

// Fields of leasepb.Lease.
const (
	LeaseID  = 1
	LeaseTTL = 2
)
