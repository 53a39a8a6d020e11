package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/testutil/testenv"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

// bearer is the caller who sends alice's token after the word Bearer.
const bearer = "bearer"

// asker sends the requests of TestWhereReleasesDiffer to one server, and puts its answers in words.
type asker struct {
	*side
	t      *testing.T
	server string // a release, or "keyspace"
	caller string
}

// askEachServer starts a cluster of the subject and of each release, and calls ask for each.
func askEachServer(t *testing.T, nodes int, ask func(*asker)) {
	servers := map[string]rig.Options{}
	if subject == rig.Flotilla {
		servers["keyspace"] = rig.Options{Server: subject, Nodes: nodes}
	}
	for _, r := range releases {
		servers[string(r)] = rig.Options{Server: rig.Etcd, Build: builds[r], Nodes: nodes}
	}

	for name, o := range servers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if o.Build == rig.DebianEtcd {
				_, err := o.Build.Path()
				testenv.Require(t, err == nil, "Debian's etcd, which scripts/programs.sh --ready fetches: %v", err)
			}
			a := &asker{t: t, server: name, side: startSide(t, o)}
			a.moveTo(t, a.Members[0])
			ask(a)
		})
	}
}

// question asks something of a server, and returns the answer in words.
type question = func(*asker) string

func (a *asker) check(differences []difference) {
	for i, d := range differences {
		if got, want := d.ask(a), d.answers.of(a.server); got != want {
			a.t.Errorf("%d, %s: got %q, want %q", i, d.row, got, want)
		}
	}
}

func (a *asker) context() context.Context { return a.as(testContext(a.t), a.caller) }

// do sends a request that must succeed.
func (a *asker) do(method string, request proto.Message) {
	if outcome := send(method, request)(a); outcome != accepted {
		a.t.Fatalf("%s %v: %s", method, request, outcome)
	}
}

// withPassword makes a call that hashes a password. On a busy machine a keyspace may refuse that,
// and the call is then made again.
func (a *asker) withPassword(method string, request, answer proto.Message) {
	ctx := a.context()
	err := rpctypes.ErrGRPCRequestTooManyRequests
	for errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
		err = a.conn.Invoke(ctx, method, request, answer)
	}
	must(a.t, err)
}

func (a *asker) enableAuth() {
	for _, name := range []string{rootUser, "alice"} {
		user := &pb.AuthUserAddRequest{Name: name, Password: "secret", Options: &authpb.UserAddOptions{}}
		a.withPassword(pb.Auth_UserAdd_FullMethodName, user, &emptypb.Empty{})
		a.do("Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: name})
		a.do("Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: name, Role: name})
	}
	for _, right := range []*authpb.Permission{
		{Key: []byte("a"), PermType: authpb.Permission_READWRITE},
		{Key: []byte("w"), PermType: authpb.Permission_WRITE},
	} {
		a.do("Auth/RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: "alice", Perm: right})
	}
	a.do("Auth/AuthEnable", &pb.AuthEnableRequest{})

	for _, name := range []string{rootUser, "alice"} {
		var r pb.AuthenticateResponse
		a.withPassword(pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{Name: name, Password: "secret"}, &r)
		a.tokens[name] = r.Token
	}
	a.tokens[bearer] = "Bearer " + a.tokens["alice"]
}

// as asks the questions as user. If all get the same answer, it returns that only once.
func as(user string, questions ...question) question {
	return func(a *asker) string {
		a.caller = user
		var all []string
		for _, ask := range questions {
			all = append(all, ask(a))
		}
		if len(slices.Compact(slices.Clone(all))) == 1 {
			return all[0]
		}
		return strings.Join(all, "; ")
	}
}

// send asks how a call of gRPC ends.
func send(method string, request proto.Message) question {
	return func(a *asker) string {
		stream, err := a.conn.NewStream(a.context(), &grpc.StreamDesc{ServerStreams: true}, "/etcdserverpb."+method)
		must(a.t, err)
		for _ = stream.SendMsg(request); err == nil; { // a failure to send shows when receiving
			err = stream.RecvMsg(&emptypb.Empty{})
		}
		switch s := status.Convert(err); {
		case errors.Is(err, io.EOF):
			return accepted
		case s.Code() == codes.Unimplemented: // the text is gRPC's
			return unimplemented
		default:
			return fmt.Sprintf("%v: %s", s.Code(), s.Message())
		}
	}
}

// txnWith returns a transaction without comparisons.
func txnWith(requests ...proto.Message) *pb.TxnRequest {
	q := &pb.TxnRequest{}
	for _, request := range requests {
		op := &pb.RequestOp{}
		switch request := request.(type) {
		case *pb.RangeRequest:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: request}
		case *pb.PutRequest:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: request}
		case *pb.TxnRequest:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: request}
		}
		q.Success = append(q.Success, op)
	}
	return q
}

// leaseOfLock asks for the lease of the key "lock", with keys_only and a sort target.
func leaseOfLock(target pb.RangeRequest_SortTarget) question {
	return func(a *asker) string {
		q := &pb.RangeRequest{Key: []byte("lock"), KeysOnly: true, SortTarget: target}
		alone, err := pb.NewKVClient(a.conn).Range(a.context(), q)
		must(a.t, err)
		txn, err := pb.NewKVClient(a.conn).Txn(a.context(), txnWith(q, &pb.PutRequest{Key: []byte("a")}))
		must(a.t, err)
		inside := txn.Responses[0].GetResponseRange()
		return fmt.Sprintf("alone %d, in a transaction %d", alone.Kvs[0].Lease, inside.Kvs[0].Lease)
	}
}

// watch opens a watch on a stream of its own, and says whether it is created.
func (a *asker) watch(q *pb.WatchCreateRequest) (w *watchStream, outcome string) {
	w, err := openWatchStream(a.context(), a.conn)
	must(a.t, err)
	r, err := w.control(a.context(), createWatch(q))
	must(a.t, err)
	if r.Canceled {
		return w, "refused: " + r.CancelReason
	}
	return w, "created"
}

// watchFrom asks what a watch with this start revision gets first.
func watchFrom(start int64) question {
	return func(a *asker) string {
		old := &pb.PutRequest{Key: []byte("watched"), Value: []byte("old")}
		a.do("KV/Put", old)
		w, outcome := a.watch(&pb.WatchCreateRequest{Key: old.Key, StartRevision: start})
		if outcome != "created" {
			return outcome
		}

		// Etcd attends to such a watch only every 100 ms, and skips the events until then.
		for again := time.Tick(50 * time.Millisecond); ; {
			select {
			case <-again:
				a.do("KV/Put", &pb.PutRequest{Key: old.Key, Value: []byte("new")})
			case r, open := <-w.received:
				switch {
				case !open:
					a.t.Fatal(w.err)
				case r.Canceled:
					return fmt.Sprint("created, then canceled with the compact revision ", r.CompactRevision)
				}
				return fmt.Sprintf("created, then %s events", r.Events[0].Kv.Value)
			}
		}
	}
}

func (a *asker) watchFromAOnwards() string {
	_, outcome := a.watch(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
	return outcome
}

func afterCompaction(ask question) question {
	return func(a *asker) string {
		a.do("KV/Compact", &pb.CompactionRequest{Revision: 2})
		return ask(a)
	}
}

// withoutSpace asks while the alarm NOSPACE is raised.
func withoutSpace(ask question) question {
	return func(a *asker) string {
		alarm := func(action pb.AlarmRequest_AlarmAction) {
			a.do("Maintenance/Alarm", &pb.AlarmRequest{Action: action, MemberID: a.member, Alarm: pb.AlarmType_NOSPACE})
		}
		alarm(pb.AlarmRequest_ACTIVATE)
		defer alarm(pb.AlarmRequest_DEACTIVATE)
		return ask(a)
	}
}

// membersWithRefusedPut asks how many members have carried out a transaction that was refused.
func (a *asker) membersWithRefusedPut() string {
	key := []byte("refused")
	q := txnWith(&pb.RangeRequest{Key: key, Revision: 1 << 40}, &pb.PutRequest{Key: key})
	if outcome := send("KV/Txn", q)(a); outcome != futureRevision {
		return outcome
	}
	var members int64
	for _, m := range a.Members {
		a.moveTo(a.t, m)
		r, err := pb.NewKVClient(a.conn).Range(a.context(), &pb.RangeRequest{Key: key, Serializable: true})
		must(a.t, err)
		members += r.Count
	}
	return fmt.Sprint(members)
}

// version asks for the release that Status names.
func (a *asker) version() string {
	r, err := pb.NewMaintenanceClient(a.conn).Status(a.context(), &pb.StatusRequest{})
	must(a.t, err)
	return r.Version[:strings.LastIndex(r.Version, ".")]
}

// challenge asks for the header WWW-Authenticate of the answer to a forged token.
func (a *asker) challenge() string {
	text := rawPost("/v3/kv/range", `{"key":"YQ=="}`, "Authorization: forged.1")
	answer := a.exchange(a.t, text, 1).Answers[0]
	if answer.Status != http.StatusUnauthorized {
		return fmt.Sprint("the status ", answer.Status)
	}
	return answer.Header.Get("WWW-Authenticate")
}

func (a *asker) hashRevision() string {
	r, err := pb.NewMaintenanceClient(a.conn).HashKV(a.context(), &pb.HashKVRequest{Revision: 3})
	must(a.t, err)
	return fmt.Sprint(r.HashRevision)
}

func (a *asker) permissionsOfRoot() string {
	r, err := pb.NewAuthClient(a.conn).RoleGet(a.context(), &pb.AuthRoleGetRequest{Role: rootUser})
	must(a.t, err)
	var all []string
	for _, p := range r.Perm {
		all = append(all, fmt.Sprintf("%v %q %q", p.PermType, p.Key, p.RangeEnd))
	}
	return strings.Join(all, ", ")
}

// fetch returns the HTTP status of a request, and the fields of the answer if that is JSON.
func (a *asker) fetch(method, path, body string) (code int, fields map[string]any) {
	r, err := request(a.context(), a.node, method, path, body)
	must(a.t, err)
	defer r.Body.Close()
	_ = json.NewDecoder(r.Body).Decode(&fields)
	return r.StatusCode, fields
}

// httpStatuses asks for the status of each request, which is a method, a path and perhaps a body.
func httpStatuses(requests ...string) question {
	return func(a *asker) string {
		var all []string
		for _, q := range requests {
			words := append(strings.Fields(q), "")
			code, _ := a.fetch(words[0], words[1], words[2])
			all = append(all, fmt.Sprint(code))
		}
		return strings.Join(all, " ")
	}
}

// jsonCounts asks how many keys each range finds. For one that is refused, it gives the status.
func jsonCounts(ranges ...string) question {
	return func(a *asker) string {
		var all []string
		for _, body := range ranges {
			code, fields := a.fetch(http.MethodPost, "/v3/kv/range", body)
			if code == http.StatusOK {
				all = append(all, fmt.Sprint(fields["count"]))
			} else {
				all = append(all, fmt.Sprint(code))
			}
		}
		return strings.Join(all, " ")
	}
}

// errorFields asks for the names of the fields of an error.
func errorFields(path, body string) question {
	return func(a *asker) string {
		_, fields := a.fetch(http.MethodPost, path, body)
		return strings.Join(slices.Sorted(maps.Keys(fields)), " ")
	}
}
