package etcd

import (
	"cmp"
	"path"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/mvccwire"
)

// method describes one RPC of etcd's API, as a row of the table api below.
//
// All RPCs are served by the same code. It creates a call, which is the state of one invocation,
// and finds the keyspace that the call is for. It applies the checks and limits that the method's
// flags select, and then runs the handler. A method has exactly one of the handlers unary and
// stream. Requests and responses stay encoded as protobuf on this way.
//
// The JSON gateway offers the same methods over HTTP, as etcd's does.
type method struct {
	// name is the method's full name in gRPC, such as "/etcdserverpb.KV/Put".
	name string
	// paths are the method's URL paths at the JSON gateway. The gateway needs the types of request
	// and response, to translate between JSON and protobuf.
	paths             []string
	request, response proto.Message
	// messagePrefix is the common prefix of the names of the request and response types, if that is
	// not the method's name. For Compact it is "Compaction", since its request is a
	// CompactionRequest.
	messagePrefix string

	unary  func(c *call, request []byte) (encoded, error)
	stream func(c *call) error
	// nodeHandler, if set, takes the place of unary when an administrator's health check names no
	// keyspace and the keyspace "default" has never existed. It answers from the state of the node
	// (nodeprobe.go).
	nodeHandler func(c *call, request []byte) (encoded, error)
	// undoSends is set for the methods that an undo calls. It reports whether an undo sends such a
	// request, which then passes a suspension (undo.go).
	undoSends func(request []byte) bool

	// clientStreams marks a method whose client sends any number of messages. The client of any
	// other method sends exactly one.
	clientStreams bool
	// writes marks a method that clients with a read-only certificate may not call. It is not set
	// for Txn, because some transactions only read.
	writes bool
	// needsSlot makes each write wait for a slot. Slots limit the writes in progress to the
	// keyspace's fair share and to Limits.KeyspaceWrites. Leases, locks and compactions need no
	// slot, because they must not wait behind a flood of puts.
	needsSlot bool
	// waits marks a unary method that may block for a long time, such as Lock. The server counts
	// and ends its calls as it does streams.
	waits bool
	// nodeLevel marks a method for which the server chooses no keyspace. Its handler needs none, or
	// finds the keyspace itself.
	nodeLevel bool
	// beforeLogin marks a method whose handler runs even if the caller has yet to log in. The call
	// has no keyspace in that case.
	beforeLogin bool
	// secret marks a method whose request may have a password, which no error may quote.
	secret bool
	// kind is the category in which the per-client statistics count the method's requests.
	kind requestKind
}

// clusterOnly is the beginning of the error message for a call that would change the members.
const clusterOnly = "members belong to the whole cluster: "

// api lists every method that is served, except those of the Auth service, which are in authAPI. A
// handler that is wrapped in forAdmins requires the role root while authentication is on.
var api = []method{
	{
		name:        pb.KV_Range_FullMethodName,
		paths:       []string{"/v3/kv/range"},
		unary:       (*call).kvRange,
		nodeHandler: (*call).rangeOfNode,
		undoSends:   undoSendsRange,
	},
	{name: pb.KV_RangeStream_FullMethodName, stream: (*call).rangeStream, undoSends: undoSendsRange},
	{
		name:      pb.KV_Put_FullMethodName,
		paths:     []string{"/v3/kv/put"},
		unary:     (*call).kvPut,
		writes:    true,
		needsSlot: true,
	},
	{
		name:      pb.KV_DeleteRange_FullMethodName,
		paths:     []string{"/v3/kv/deleterange"},
		unary:     (*call).kvDeleteRange,
		writes:    true,
		needsSlot: true,
	},
	{
		name:      pb.KV_Txn_FullMethodName,
		paths:     []string{"/v3/kv/txn"},
		unary:     (*call).kvTxn,
		undoSends: undoSendsTxn,
		needsSlot: true,
	},
	{
		name:          pb.KV_Compact_FullMethodName,
		paths:         []string{"/v3/kv/compaction"},
		unary:         (*call).kvCompact,
		writes:        true,
		messagePrefix: "Compaction",
	},

	{
		name:          pb.Watch_Watch_FullMethodName,
		paths:         []string{"/v3/watch"},
		stream:        (*call).watch,
		clientStreams: true,
		beforeLogin:   true,
	},

	{
		name:   pb.Lease_LeaseGrant_FullMethodName,
		paths:  []string{"/v3/lease/grant"},
		unary:  (*call).leaseGrant,
		writes: true,
	},
	{
		name:   pb.Lease_LeaseRevoke_FullMethodName,
		paths:  []string{"/v3/lease/revoke", "/v3/kv/lease/revoke"},
		unary:  (*call).leaseRevoke,
		writes: true,
	},
	{
		name:          pb.Lease_LeaseKeepAlive_FullMethodName,
		paths:         []string{"/v3/lease/keepalive"},
		stream:        (*call).leaseKeepAlive,
		clientStreams: true,
		writes:        true,
	},
	{
		name:  pb.Lease_LeaseTimeToLive_FullMethodName,
		paths: []string{"/v3/lease/timetolive", "/v3/kv/lease/timetolive"},
		unary: (*call).leaseTimeToLive,
	},
	{
		name:      pb.Lease_LeaseLeases_FullMethodName,
		paths:     []string{"/v3/lease/leases", "/v3/kv/lease/leases"},
		unary:     (*call).leaseLeases,
		undoSends: undoSendsAny,
	},

	{
		name:   "/v3lockpb.Lock/Lock",
		paths:  []string{"/v3/lock/lock"},
		unary:  (*call).lock,
		writes: true,
		waits:  true,
	},
	{
		name:   "/v3lockpb.Lock/Unlock",
		paths:  []string{"/v3/lock/unlock"},
		unary:  (*call).unlock,
		writes: true,
	},

	{
		name:   "/v3electionpb.Election/Campaign",
		paths:  []string{"/v3/election/campaign"},
		unary:  (*call).campaign,
		writes: true,
		waits:  true,
	},
	{
		name:   "/v3electionpb.Election/Proclaim",
		paths:  []string{"/v3/election/proclaim"},
		unary:  (*call).proclaim,
		writes: true,
	},
	{
		name:   "/v3electionpb.Election/Resign",
		paths:  []string{"/v3/election/resign"},
		unary:  (*call).resign,
		writes: true,
	},
	{
		name:  "/v3electionpb.Election/Leader",
		paths: []string{"/v3/election/leader"},
		unary: (*call).elected,
	},
	{
		name:          "/v3electionpb.Election/Observe",
		paths:         []string{"/v3/election/observe"},
		stream:        (*call).observe,
		messagePrefix: "Leader",
	},

	{
		name:        pb.Maintenance_Status_FullMethodName,
		paths:       []string{"/v3/maintenance/status"},
		unary:       (*call).status,
		nodeHandler: (*call).statusOfNode,
	},
	{
		name:        pb.Maintenance_Alarm_FullMethodName,
		paths:       []string{"/v3/maintenance/alarm"},
		unary:       (*call).alarm,
		nodeHandler: (*call).alarmsOfNode,
		undoSends:   undoSendsAlarm,
	},
	{
		name:  pb.Maintenance_Hash_FullMethodName,
		paths: []string{"/v3/maintenance/hash"},
		unary: hashHandler(mvccwire.OpHash),
	},
	{
		name:  pb.Maintenance_HashKV_FullMethodName,
		paths: []string{"/v3/maintenance/hashkv"},
		unary: hashHandler(mvccwire.OpHashKV),
	},
	{
		name:   pb.Maintenance_Defragment_FullMethodName,
		paths:  []string{"/v3/maintenance/defragment"},
		unary:  forAdmins(succeed),
		writes: true,
	},
	{
		name:  pb.Maintenance_MoveLeader_FullMethodName,
		paths: []string{"/v3/maintenance/transfer-leadership"},
		unary: forAdmins(unimplemented("the cluster places the leaders: use `flotilla group transfer`")),
	},
	{
		name: pb.Maintenance_Downgrade_FullMethodName, paths: []string{"/v3/maintenance/downgrade"},
		unary: forAdmins(
			unimplemented("a keyspace has no version of its own: to move it to an etcd, use `flotilla keyspace export`"),
		),
	},
	{
		name:   pb.Maintenance_Snapshot_FullMethodName,
		paths:  []string{"/v3/maintenance/snapshot"},
		stream: (*call).snapshot,
	},

	{
		name: pb.Cluster_MemberList_FullMethodName, paths: []string{"/v3/cluster/member/list"},
		unary: (*call).memberList, nodeHandler: (*call).membersOfNode, beforeLogin: true,
	},
	{
		name: pb.Cluster_MemberAdd_FullMethodName, paths: []string{"/v3/cluster/member/add"},
		unary: forAdmins(unimplemented(clusterOnly + "use `flotilla serve --join`")),
	},
	{
		name: pb.Cluster_MemberRemove_FullMethodName, paths: []string{"/v3/cluster/member/remove"},
		unary: forAdmins(unimplemented(clusterOnly + "use `flotilla member remove`")),
	},
	{
		name: pb.Cluster_MemberUpdate_FullMethodName, paths: []string{"/v3/cluster/member/update"},
		unary: forAdmins(unimplemented(clusterOnly + "use `flotilla serve --advertise`")),
	},
	{
		name:  pb.Cluster_MemberPromote_FullMethodName,
		paths: []string{"/v3/cluster/member/promote"},
		unary: forAdmins(unimplemented(
			clusterOnly + "learners are promoted by themselves, see `flotilla member list`",
		)),
	},

	{name: ops.SiteMethod, nodeLevel: true, unary: (*call).describeSite},
	{name: ops.OrphansMethod, nodeLevel: true, unary: (*call).settleOrphans},

	// These methods of gRPC's health service need no keyspace. As in etcd, they know only the
	// service name "".
	{name: healthpb.Health_Check_FullMethodName, nodeLevel: true, unary: (*call).checkHealth},
	{name: healthpb.Health_List_FullMethodName, nodeLevel: true, unary: (*call).listHealth},
	{name: healthpb.Health_Watch_FullMethodName, nodeLevel: true, stream: (*call).watchHealth},
}

// succeed is a handler that does nothing, and returns an empty response.
func succeed(*call, []byte) (encoded, error) { return nil, nil }

// methodsByName returns all methods by their name. It fills in kind, and the types of request and
// response that the gateway needs.
func methodsByName() map[string]*method {
	methods := map[string]*method{}
	for _, m := range slices.Concat(api, authAPI) {
		if m.paths != nil && m.request == nil {
			stem := protoreflect.Name(cmp.Or(m.messagePrefix, path.Base(m.name)))
			m.request, m.response = emptyMessage(stem+"Request"), emptyMessage(stem+"Response")
		}
		m.kind = kindOfMethod[m.name]
		methods[m.name] = &m
	}
	return methods
}

// isLongLived reports whether a call of m can last for as long as its client likes.
func (m *method) isLongLived() bool { return m.stream != nil || m.waits }

// blocks reports whether a call of m takes long by design, and so is never reported as a slow
// request. A streamed range is the exception among the streams: it is timed like any other range.
func (m *method) blocks() bool { return m.isLongLived() && m.kind != rangeKind }

// encoded is a protobuf message as a list of byte slices that are sent one after another. They must
// not change once they are sent.
type encoded [][]byte

func (e encoded) size() (n int) {
	for _, part := range e {
		n += len(part)
	}
	return n
}

func encode(m proto.Message) (encoded, error) {
	b, err := proto.Marshal(m)
	return encoded{b}, err
}

// maxDepth bounds how deep messages nest. A transaction within a transaction takes two levels.
const maxDepth = 512

func decode(b []byte, m proto.Message) error {
	if err := (proto.UnmarshalOptions{RecursionLimit: maxDepth}).Unmarshal(b, m); err != nil {
		return malformed(err)
	}
	return nil
}

func malformed(err error) error {
	return status.Errorf(codes.InvalidArgument, "flotilla: malformed message: %v", err)
}

// reply turns a keyspace's answer into a response, by putting etcd's response header before it.
func (c *call) reply(answer mvccwire.Answer, err error) (encoded, error) {
	if err != nil {
		return nil, err
	}
	return encoded{c.appendHeader(make([]byte, 0, maxResponseHeader), answer.Revision), answer.Message}, nil
}

// answerOf decodes b, the result of a keyspace's command or query, unless that has failed with err.
// It returns any error as a gRPC status.
func answerOf(b []byte, err error) (answer mvccwire.Answer, _ error) {
	if err == nil {
		answer, err = mvccwire.ReadAnswer(b)
	}
	return answer, statusOf(err)
}
