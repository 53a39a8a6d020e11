package etcd

import (
	"os"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// difference is a request to which etcd's releases give different answers.
type difference struct {
	// row is how the request's row in the manual begins.
	row string
	ask question
	// answers has each answer under the names of the servers that give it.
	answers answers
}

type answers map[string]string

// of returns the answer of a server, which is a release or "keyspace".
func (a answers) of(server string) string {
	for servers, answer := range a {
		if slices.Contains(strings.Fields(servers), server) {
			return answer
		}
	}
	return "(no answer is listed)"
}

const (
	accepted       = "OK"
	unimplemented  = "Unimplemented"
	noRight        = "PermissionDenied: etcdserver: permission denied"
	noUser         = "InvalidArgument: etcdserver: user name is empty"
	futureRevision = "OutOfRange: etcdserver: mvcc: required revision is a future revision"
	compacted      = "etcdserver: mvcc: required revision has been compacted"
)

// withoutAuth are asked in this order, of a server in which the key "lock" has the lease 7.
var withoutAuth = []difference{
	{"`keys_only`", leaseOfLock(pb.RangeRequest_KEY), answers{
		"3.4 3.5 3.6 keyspace": "alone 7, in a transaction 7",
		"3.7":                  "alone 0, in a transaction 0",
	}},
	{"`keys_only`", leaseOfLock(pb.RangeRequest_VALUE), answers{
		"3.4 3.5 3.6 3.7 keyspace": "alone 7, in a transaction 7",
	}},
	{"a watch from revision -1", watchFrom(-1), answers{
		"3.4 3.5 keyspace": "created, then new events",
		"3.6 3.7":          "refused: " + compacted,
	}},
	{"any other watch from a negative revision", watchFrom(-2), answers{
		"3.4 3.5 keyspace": "created, then canceled with the compact revision -1",
		"3.6 3.7":          "refused: " + compacted,
	}},
	{"any other watch from a negative revision", afterCompaction(watchFrom(-1)), answers{
		"3.4 3.5 keyspace": "created, then canceled with the compact revision 2",
		"3.6 3.7":          "refused: " + compacted,
	}},
	{"a `sort_order` that does not exist", send("KV/Range", &pb.RangeRequest{
		Key:       []byte("lock"),
		SortOrder: 3,
	}), answers{
		"3.4 3.5":          accepted,
		"3.6 3.7 keyspace": "InvalidArgument: etcdserver: invalid sort option",
	}},
	{"a transaction with a bad read, then a bad put", send("KV/Txn", txnWith(
		&pb.RangeRequest{Key: []byte("lock"), Revision: 1 << 40},
		&pb.PutRequest{Key: []byte("a"), Lease: 404},
	)), answers{
		"3.4 3.5":          "NotFound: etcdserver: requested lease not found",
		"3.6 3.7 keyspace": futureRevision,
	}},
	{"a transaction's put with `ignore_value`", send("KV/Txn", txnWith(
		&pb.PutRequest{Key: []byte("none"), IgnoreValue: true, Lease: 404},
	)), answers{
		"3.4 3.5 3.6":  "InvalidArgument: etcdserver: key not found",
		"3.7 keyspace": "NotFound: etcdserver: requested lease not found",
	}},
	{"a put in a nested transaction", withoutSpace(
		send("KV/Txn", txnWith(txnWith(&pb.PutRequest{Key: []byte("a")}))),
	), answers{
		"3.4 3.5":          accepted,
		"3.6 3.7 keyspace": "ResourceExhausted: etcdserver: mvcc: database space exceeded",
	}},
	{"the version", (*asker).version, answers{"3.4": "3.4", "3.5": "3.5", "3.6": "3.6", "3.7 keyspace": "3.7"}},
	{"`RangeStream`", send("KV/RangeStream", &pb.RangeRequest{Key: []byte("lock")}), answers{
		"3.4 3.5 3.6":  unimplemented,
		"3.7 keyspace": accepted,
	}},
	{"`AuthStatus`, `/livez`", send("Auth/AuthStatus", &pb.AuthStatusRequest{}), answers{
		"3.4":                  unimplemented,
		"3.5 3.6 3.7 keyspace": accepted,
	}},
	{"`AuthStatus`, `/livez`", httpStatuses("GET /livez", "GET /readyz", "POST /v3/maintenance/hashkv {}"), answers{
		"3.4":                  "404 404 404",
		"3.5 3.6 3.7 keyspace": "200 200 200",
	}},
	{"`hash_revision`", (*asker).hashRevision, answers{"3.4 3.5": "0", "3.6 3.7 keyspace": "3"}},

	{"JSON with line breaks in base64", jsonCounts(
		`{"key":"bG9jaw==\n"}`,
		`{"key":[108,111,99,107]}`,
		`{"key":"YQ==","key":"bG9jaw=="}`,
		`{"key":"bG9jaw==","revision":"null"}`,
	), answers{"3.4 3.5 keyspace": "1 1 1 1", "3.6 3.7": "400 400 400 400"}},
	{"JSON with line breaks in base64", httpStatuses(
		"POST /v3/cluster/member/list null",
		`POST /v3/kv/txn {"compare":[{"key":"YQ==","version":0,"create_revision":0}]}`,
	), answers{"3.4 3.5 keyspace": "200 200", "3.6 3.7": "400 400"}},
	{"JSON with base64 that has no padding", jsonCounts(
		`{"key":"bG9jaw"}`,
		`{"key":"bG9jaw==","range_end":"bG9jaw-_"}`,
		`{"key":"bG9jaw==","limit":1.0}`,
		`{"key":"bG9jaw==","sort_order":"none"}`,
	), answers{"3.4 3.5": "400 400 400 400", "3.6 3.7 keyspace": "1 1 1 1"}},
	{"JSON with text after the request", jsonCounts(`{"key":"bG9jaw=="} and more`), answers{
		"3.4 3.5 3.6 3.7 keyspace": "1",
	}},
	{"an error in JSON", errorFields("/v3/kv/put", `{}`), answers{
		"3.4 3.5 keyspace": "code error message",
		"3.6 3.7":          "code message",
	}},
	{"`GET` of a call", httpStatuses("GET /v3/kv/range", "POST /v3/kv/none"), answers{
		"3.4 3.5":          "405 404",
		"3.6 3.7 keyspace": "501 404",
	}},
	{"`GET` of a call", errorFields("/v3/kv/none", `{}`), answers{
		"3.4 3.5":  "",
		"3.6 3.7":  "code message",
		"keyspace": "code error message",
	}},
}

// withAuth are asked after those, once Auth is on. The user alice may read and write the key "a",
// and only write the key "w".
var withAuth = []difference{
	{"without a login", as(nobody,
		send("Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: 8, TTL: 3000}),
		send("Lease/LeaseRevoke", &pb.LeaseRevokeRequest{ID: 8}),
		send("Lease/LeaseKeepAlive", &pb.LeaseKeepAliveRequest{ID: 7}),
		send("Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: 7}),
		send("Lease/LeaseLeases", &pb.LeaseLeasesRequest{}),
		send("Maintenance/Status", &pb.StatusRequest{}),
		send("Maintenance/Alarm", &pb.AlarmRequest{}),
		send("Cluster/MemberList", &pb.MemberListRequest{Linearizable: true}),
	), answers{"3.4 3.5": accepted, "3.6 3.7 keyspace": noUser}},
	{"without a login: any other", as(nobody, send("Cluster/MemberList", &pb.MemberListRequest{})), answers{
		"3.4 3.5 keyspace": accepted,
		"3.6 3.7":          noUser,
	}},
	{"a transaction that names no key", as(nobody, send("KV/Txn", txnWith())), answers{
		"3.4 3.5 3.6 3.7": accepted,
		"keyspace":        noUser,
	}},
	{"without the role `root`", as("alice",
		send("KV/Compact", &pb.CompactionRequest{Revision: 3}),
		send("Maintenance/Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE}),
	), answers{"3.4 3.5": accepted, "3.6 3.7 keyspace": noRight}},
	{"without the right to the keys", as("alice",
		send("Lease/LeaseKeepAlive", &pb.LeaseKeepAliveRequest{ID: 7}),
		send("Lease/LeaseLeases", &pb.LeaseLeasesRequest{}),
		send("KV/Txn", txnWith(txnWith(&pb.RangeRequest{Key: []byte("lock")}))),
		send("KV/Txn", txnWith(&pb.PutRequest{Key: []byte("a"), Lease: 7})),
		send("KV/Txn", txnWith(&pb.PutRequest{Key: []byte("w"), PrevKv: true})),
	), answers{"3.4 3.5": accepted, "3.6 3.7 keyspace": noRight}},
	{"without the right to the keys", as("alice", (*asker).watchFromAOnwards), answers{
		"3.4 3.5":          "created",
		"3.6 3.7 keyspace": "refused: rpc error: code = PermissionDenied desc = etcdserver: permission denied",
	}},
	{"`Defragment`, `Snapshot`", as("alice",
		send("Maintenance/Defragment", &pb.DefragmentRequest{}),
		send("Maintenance/Snapshot", &pb.SnapshotRequest{}),
		send("Maintenance/Hash", &pb.HashRequest{}),
		send("Maintenance/HashKV", &pb.HashKVRequest{}),
	), answers{"3.4 3.5": "Unknown: auth: permission denied", "3.6 3.7 keyspace": noRight}},
	{"`AuthStatus` without", as("alice", send("Auth/AuthStatus", &pb.AuthStatusRequest{})), answers{
		"3.4":          unimplemented,
		"3.5 3.6":      noRight,
		"3.7 keyspace": accepted,
	}},
	{"`RoleGet` of `root`", as(rootUser, (*asker).permissionsOfRoot), answers{
		"3.4 3.5":          "",
		"3.6 3.7 keyspace": `READWRITE "" "\x00"`,
	}},
	{"the status 401", (*asker).challenge, answers{
		"3.4 3.5":          "",
		"3.6 3.7 keyspace": "etcdserver: invalid auth token",
	}},
	{"a token after `Bearer `", as(bearer, send("KV/Range", &pb.RangeRequest{Key: []byte("a")})), answers{
		"3.4 3.5":          "Unauthenticated: etcdserver: invalid auth token",
		"3.6 3.7 keyspace": accepted,
	}},
}

var withThreeMembers = []difference{
	{"a transaction with a bad read and a good put", (*asker).membersWithRefusedPut, answers{
		"3.4 3.5 3.6":  "2",
		"3.7 keyspace": "0",
	}},
}

// TestWhereReleasesDiffer checks what each release of etcd, and a keyspace, answers to each request
// on which the releases disagree.
func TestWhereReleasesDiffer(t *testing.T) {
	t.Parallel()
	askEachServer(t, 1, func(a *asker) {
		a.do("Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: 7, TTL: 3000})
		a.do("KV/Put", &pb.PutRequest{Key: []byte("lock"), Lease: 7})
		a.check(withoutAuth)
		a.enableAuth()
		a.check(withAuth)
	})
}

// TestWhereClustersOfReleasesDiffer does so for the requests that need several members.
func TestWhereClustersOfReleasesDiffer(t *testing.T) {
	t.Parallel()
	askEachServer(t, 3, func(a *asker) { a.check(withThreeMembers) })
}

func TestManualListsWhereReleasesDiffer(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/keyspaces.md")
	must(t, err)
	for _, d := range slices.Concat(withoutAuth, withAuth, withThreeMembers) {
		if len(d.answers) > 1 && !strings.Contains(string(page), "\n| "+d.row) {
			t.Errorf("no row of the manual begins with %q", d.row)
		}
	}
}
