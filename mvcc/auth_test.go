package mvcc_test

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc"
)

// auth returns the owner's request of the Auth service. etcd's own message says which field it
// belongs in.
func auth(m proto.Message) []byte {
	var r pb.InternalRaftRequest
	for fields, i := r.ProtoReflect().Descriptor().Fields(), 0; i < fields.Len(); i++ {
		if f := fields.Get(i); f.Message() == m.ProtoReflect().Descriptor() {
			proto.Merge(r.ProtoReflect().Mutable(f).Message().Interface(), m)
		}
	}
	return request(mvccwire.OpAuth, &r)
}

func as(c mvccwire.Caller, request []byte) []byte {
	return mvccwire.RequestAs(mvccwire.Op(request[0]), c, request[1:])
}

func hashed(password string) string { return base64.StdEncoding.EncodeToString([]byte("#" + password)) }

func addUser(name string) []byte {
	return auth(&pb.AuthUserAddRequest{Name: name, HashedPassword: hashed(name)})
}
func addRole(name string) []byte { return auth(&pb.AuthRoleAddRequest{Name: name}) }

func grantRole(user, role string) []byte {
	return auth(&pb.AuthUserGrantRoleRequest{User: user, Role: role})
}

func allow(role string, kind authpb.Permission_Type, key, end string) []byte {
	return auth(&pb.AuthRoleGrantPermissionRequest{
		Name: role,
		Perm: &authpb.Permission{PermType: kind, Key: []byte(key), RangeEnd: []byte(end)},
	})
}

var (
	enable, disable = auth(&pb.AuthEnableRequest{}), auth(&pb.AuthDisableRequest{})
	ann, root       = mvccwire.Caller{User: "ann"}, mvccwire.Caller{User: "root"}
)

// enableAuthForAnn switches Auth on, with the user ann, whose role app may read and write the keys
// that begin with a.
func (r *replica) enableAuthForAnn() *replica {
	for _, command := range [][]byte{
		addUser("root"), grantRole("root", "root"), addUser("ann"), addRole("app"), grantRole("ann", "app"),
		allow("app", authpb.Permission_READWRITE, "a", "b"), enable,
	} {
		r.expect(nil, command)
	}
	return r
}

// serve passes a request to the machine as the port does, and returns its refusal.
func (r *replica) serve(request []byte) error {
	r.t.Helper()
	answer := r.query
	if traits, err := mvcc.Check(request, 128); err != nil {
		return err
	} else if !traits.ReadOnly {
		must(r.t, mvcc.Vet(request))
		answer = func(command []byte) []byte { return r.apply(command)[0] }
	}
	_, err := mvccwire.ReadAnswer(answer(request))
	return err
}

func (r *replica) credentials(user string) mvccwire.Credentials {
	a, err := mvccwire.ReadAnswer(r.query(mvccwire.AskCredentials(user)))
	must(r.t, err)
	c, err := mvccwire.ReadCredentials(a.Message)
	must(r.t, err)
	return c
}

// sameError reports whether a refusal has the code and text of one of etcd's errors.
func sameError(refusal, etcd error) bool {
	r, _ := refusal.(mvccwire.Refusal)
	s := status.Convert(etcd)
	return refusal == etcd || uint32(s.Code()) == r.Code() && s.Message() == r.Error()
}

func TestTheAuthServiceAnswersAsEtcd(t *testing.T) {
	r := start(t, mvcc.Options{})
	revoke := auth(&pb.AuthRoleRevokePermissionRequest{Role: "app", Key: []byte("k")})
	for i, c := range []struct {
		request  []byte
		want     error
		revision uint64
	}{
		{disable, nil, 1},
		{enable, rpctypes.ErrGRPCRootUserNotExist, 1},
		{addUser(""), rpctypes.ErrGRPCUserEmpty, 1},
		{addUser("root"), nil, 2},
		{addUser("root"), rpctypes.ErrGRPCUserAlreadyExist, 2},
		{enable, rpctypes.ErrGRPCRootRoleNotExist, 2},
		{grantRole("ann", "app"), rpctypes.ErrGRPCUserNotFound, 2},
		{grantRole("root", "app"), rpctypes.ErrGRPCRoleNotFound, 2},
		{grantRole("root", "root"), nil, 3},
		{grantRole("root", "root"), nil, 3},
		{enable, nil, 3},
		{enable, nil, 3},
		{auth(&pb.AuthUserDeleteRequest{Name: "root"}), rpctypes.ErrGRPCInvalidAuthMgmt, 3},
		{auth(&pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"}), rpctypes.ErrGRPCInvalidAuthMgmt, 3},
		{auth(&pb.AuthRoleDeleteRequest{Role: "root"}), rpctypes.ErrGRPCInvalidAuthMgmt, 3},
		{auth(&pb.AuthUserRevokeRoleRequest{Name: "root", Role: "app"}), rpctypes.ErrGRPCRoleNotGranted, 3},
		{auth(&pb.AuthRoleGetRequest{Role: "root"}), rpctypes.ErrGRPCRoleNotFound, 3},
		{addRole(""), rpctypes.ErrGRPCRoleEmpty, 3},
		{addRole("app"), nil, 4},
		{addRole("app"), rpctypes.ErrGRPCRoleAlreadyExist, 4},
		{auth(&pb.AuthRoleGrantPermissionRequest{Name: "app"}), rpctypes.ErrGRPCPermissionNotGiven, 4},
		{allow("app", 0, "", "k"), rpctypes.ErrGRPCInvalidAuthMgmt, 4},
		{allow("app", 0, "k", "k"), rpctypes.ErrGRPCInvalidAuthMgmt, 4},
		{revoke, rpctypes.ErrGRPCPermissionNotGranted, 4},
		{allow("app", 0, "k", ""), nil, 5},
		{revoke, nil, 6},
		{as(ann, put("k", 1)), rpctypes.ErrGRPCPermissionDenied, 6},
		{as(ann, addRole("mine")), rpctypes.ErrGRPCUserNotFound, 6},
		{as(mvccwire.Caller{User: "ann", Login: 6}, put("k", 1)), rpctypes.ErrGRPCInvalidAuthToken, 6},
		{auth(&pb.AuthUserAddRequest{Name: "ann", Password: "in the log"}), mvccwire.ErrMalformed, 6},
		{disable, nil, 7},
		{auth(&pb.AuthUserDeleteRequest{Name: "root"}), nil, 8},
	} {
		err := r.serve(c.request)
		got := response(t, r.query(auth(&pb.AuthStatusRequest{})), new(pb.AuthStatusResponse))
		if !sameError(err, c.want) || got.AuthRevision != c.revision {
			t.Fatalf("step %d: %v at Auth revision %d, want %v at %d", i, err, got.AuthRevision, c.want, c.revision)
		}
	}
	if c := r.credentials("root"); c.HasUsers || c.Found || r.Summary().Revision != 1 {
		t.Errorf("at the end: %+v, %+v", c, r.Summary())
	}
}

func TestUsersAndRolesAreDescribedAsInEtcd(t *testing.T) {
	r := start(t, mvcc.Options{}).enableAuthForAnn()
	r.apply(
		addRole("root"),
		addRole("gone"),
		grantRole("ann", "gone"),
		grantRole("root", "gone"),
		auth(&pb.AuthRoleDeleteRequest{Role: "gone"}),
		allow("app", authpb.Permission_WRITE, "0", ""),
		allow("app", authpb.Permission_READ, "a", "b"),
		auth(&pb.AuthUserAddRequest{Name: "cert", Options: &authpb.UserAddOptions{NoPassword: true}}),
		auth(&pb.AuthUserChangePasswordRequest{Name: "cert", HashedPassword: hashed("x")}),
	)
	for _, c := range [][2]proto.Message{
		{&pb.AuthUserListRequest{}, &pb.AuthUserListResponse{Users: []string{"ann", "cert", "root"}}},
		{&pb.AuthRoleListRequest{}, &pb.AuthRoleListResponse{Roles: []string{"app", "root"}}},
		{&pb.AuthUserGetRequest{Name: "ann"}, &pb.AuthUserGetResponse{Roles: []string{"app"}}},
		{&pb.AuthUserGetRequest{Name: "root"}, &pb.AuthUserGetResponse{Roles: []string{"root"}}},
		{&pb.AuthRoleGetRequest{Role: "root"}, &pb.AuthRoleGetResponse{Perm: []*authpb.Permission{{PermType: 2, RangeEnd: []byte{0}}}}},
		{&pb.AuthRoleGetRequest{Role: "app"}, &pb.AuthRoleGetResponse{Perm: []*authpb.Permission{
			{PermType: 1, Key: []byte("0")}, {Key: []byte("a"), RangeEnd: []byte("b")},
		}}},
	} {
		got := response(t, r.query(as(root, auth(c[0]))), c[1].ProtoReflect().New().Interface())
		if !proto.Equal(got, c[1]) {
			t.Errorf("%T %v: %v, want %v", c[0], c[0], got, c[1])
		}
	}

	a, c := r.credentials("ann"), r.credentials("cert")
	if string(a.Hash) != "#ann" || a.NoPassword || !a.Enabled || c.Hash != nil || !c.NoPassword {
		t.Errorf("credentials: %+v and %+v", a, c)
	}
}

func TestWhatEachCallerMayDo(t *testing.T) {
	r := start(t, mvcc.Options{}).enableAuthForAnn()
	r.apply(addRole("other"))
	permit := func(need mvccwire.Need, key, end string) []byte {
		return mvccwire.Request(mvccwire.OpPermit, mvccwire.Permit(need, []byte(key), []byte(end)))
	}
	plain := func(op mvccwire.Op) []byte { return mvccwire.Request(op, nil) }
	callers := []mvccwire.Caller{{}, ann, root}
	// The requests, grouped by the least privileged caller that may make them. Only the owner may
	// make the last group.
	for minCaller, requests := range [][][]byte{
		{auth(&pb.AuthStatusRequest{})},
		{
			put("a", 1),
			mvccwire.Exact(put("a", 1)),
			plain(mvccwire.OpSummary),
			plain(mvccwire.OpAlarm),
			plain(mvccwire.OpLeases),
			grant(1),
			auth(&pb.AuthUserGetRequest{Name: "ann"}),
			auth(&pb.AuthRoleGetRequest{Role: "app"}),
			permit(mvccwire.NeedUser, "", ""),
			permit(mvccwire.NeedRead, "a", "b"),
			permit(mvccwire.NeedWrite, "a1", ""),
		},
		{
			put("b", 1),
			mvccwire.Exact(put("b", 1)),
			mvccwire.Exact(txn(&pb.PutRequest{Key: []byte("b")})),
			request(mvccwire.OpRangeChunk, everything(0)),
			compact(2),
			plain(mvccwire.OpHash),
			plain(mvccwire.OpHashKV),
			request(mvccwire.OpAlarm, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE}),
			auth(&pb.AuthUserGetRequest{Name: "root"}),
			auth(&pb.AuthRoleGetRequest{Role: "other"}),
			auth(&pb.AuthUserListRequest{}),
			auth(&pb.AuthRoleListRequest{}),
			addUser("new"),
			addRole("new"),
			grantRole("new", "new"),
			allow("new", 0, "k", ""),
			enable,
			auth(&pb.AuthUserChangePasswordRequest{Name: "ann"}),
			auth(&pb.AuthRoleDeleteRequest{Role: "new"}),
			auth(&pb.AuthUserDeleteRequest{Name: "new"}),
			permit(mvccwire.NeedAdmin, "", ""),
			permit(mvccwire.NeedRead, "", "b"),
			permit(mvccwire.NeedWrite, "a", "\x00"),
			as(root, put("b", 1)), // a caller that the client has written does not count
		},
		{mvccwire.AskCredentials("ann"), mvccwire.SetQuota(1), mvccwire.Expire(1, 1)},
	} {
		for _, request := range requests {
			for i, c := range callers[:min(minCaller+1, len(callers))] {
				var want error = mvccwire.ErrPermissionDenied
				if i == minCaller {
					want = nil
				} else if i == 0 && minCaller < len(callers) {
					want = mvccwire.ErrUserEmpty
				}
				before := r.state()
				err := r.serve(as(c, request))
				if err != want || err != nil && !bytes.Equal(before, r.state()) {
					t.Errorf("%q as %q: %v, want %v and no change", request, c.User, err, want)
				}
			}
		}
	}
}

func TestWhatEndsALogin(t *testing.T) {
	for name, c := range map[string]struct {
		commands [][]byte
		want     error
	}{
		"other changes": {[][]byte{addUser("bob"), addRole("more"), grantRole("ann", "more"), enable}, nil},
		"new password":  {[][]byte{auth(&pb.AuthUserChangePasswordRequest{Name: "ann"})}, mvccwire.ErrInvalidAuthToken},
		"recreated":     {[][]byte{auth(&pb.AuthUserDeleteRequest{Name: "ann"}), addUser("ann"), grantRole("ann", "app")}, mvccwire.ErrInvalidAuthToken},
		"off":           {[][]byte{disable}, mvccwire.ErrInvalidAuthToken},
		"off and on":    {[][]byte{disable, enable}, mvccwire.ErrInvalidAuthToken},
	} {
		r := start(t, mvcc.Options{}).enableAuthForAnn()
		login := mvccwire.Caller{User: "ann", Login: r.credentials("ann").Revision, NeedsAuth: true}
		r.apply(c.commands...)
		must(t, r.Restore(r.index, bytes.NewReader(r.state())))
		if err := r.serve(as(login, put("a", 1))); err != c.want {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
		now := r.credentials("ann")
		login.Login = now.Revision
		if now.Enabled {
			r.expect(nil, as(login, put("a", 1)))
		}
		login.Login++ // as at a replica that is behind
		r.expect(mvccwire.ErrInvalidAuthToken, as(login, put("a", 1)))
	}
}

// A replica of version 0.2 applies the command whatever its caller, which a client may have
// written.
func TestBeforeTheFirstUserCommandsIgnoreTheCallerAndFormatsStay(t *testing.T) {
	r, anonymous := start(t, mvcc.Options{}), mvccwire.Caller{NeedsAuth: true}
	formats := func() string {
		must(t, r.Flush())
		file, err := os.ReadFile(r.path())
		must(t, err)
		newer := bytes.Contains(file[:8192], []byte("FLKT\x02"))
		return fmt.Sprint(r.state()[4], newer)
	}
	r.expect(nil, as(anonymous, put("a", 1)))
	r.expect(mvccwire.ErrUserEmpty, as(anonymous, addUser("me")))
	r.expect(mvccwire.ErrRootUserNotFound, enable)
	err := r.serve(as(anonymous, request(mvccwire.OpRange, everything(0))))
	if err != mvccwire.ErrUserEmpty || formats() != "1 false" {
		t.Errorf("a query: %v; formats %s", err, formats())
	}

	r.apply(addRole("first"), auth(&pb.AuthRoleDeleteRequest{Role: "first"}))
	r.expect(mvccwire.ErrUserEmpty, as(anonymous, put("a", 1)))
	r.expect(nil, as(ann, put("a", 1)))
	if formats() != "2 true" {
		t.Errorf("formats %s", formats())
	}
}

func TestGrowthAndClaimMarksAreReadBehindACaller(t *testing.T) {
	keep := txn(&pb.PutRequest{Key: []byte("a"), IgnoreValue: true})
	want := mvcc.DemandOf(keep).Size
	if got := mvcc.DemandOf(as(ann, keep)); got.Size != want || len(got.Kept) != 1 {
		t.Errorf("growth of %d bytes and %q, want %d", got.Size, got.Kept, want)
	}

	marked := mvccwire.Request(mvccwire.OpTxn, mvccwire.ClaimMark{Request: 7}.Append(nil))
	if mark, found := mvccwire.ReadClaimMark(as(ann, marked)); !found || mark.Request != 7 {
		t.Errorf("the claim's mark: %+v", mark)
	}

	for _, bad := range [][]byte{
		auth(&pb.AuthUserListRequest{}),
		auth(&pb.AuthUserChangePasswordRequest{Password: "x"}),
		mvccwire.AskCredentials(""),
	} {
		if mvcc.Vet(as(root, bad)) == nil {
			t.Errorf("%q may enter the log", bad)
		}
	}
}

func TestRightsChangeInAFullKeyspaceAndCountInItsSize(t *testing.T) {
	r := start(t, mvcc.Options{}).enableAuthForAnn()
	before := r.Summary().Size
	r.expect(nil, mvccwire.SetQuota(before))
	r.expect(mvccwire.ErrPermissionDenied, as(ann, put("b", 1)))
	if r.Summary().NoSpace {
		t.Error("a put without the right has raised the alarm")
	}

	r.expect(mvccwire.ErrNoSpace, as(ann, put("a", 1)))
	r.expect(nil, request(mvccwire.OpAlarm, &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE,
		Alarm:  pb.AlarmType_CORRUPT,
	}))
	r.expect(nil, as(root, addUser("bob")))
	grown := r.Summary().Size
	if got := r.AuthBytes(); got <= grown-before || got > grown {
		t.Errorf("users and roles take %d bytes of %d, and the last user %d", got, grown, grown-before)
	}

	r.expect(nil, as(root, auth(&pb.AuthUserDeleteRequest{Name: "bob"})))
	if size := mvcc.DemandOf(addUser("bob")).Size; size != 0 || grown <= before || r.Summary().Size != before {
		t.Errorf("size %d, then %d, then %d; growth %d", before, grown, r.Summary().Size, size)
	}
}

func TestUsersAndRolesAreBounded(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.expect(mvccwire.ErrAuthTooLarge, addUser(strings.Repeat("n", state.MaxName+1)))
	r.expect(mvccwire.ErrAuthTooLarge, addRole(strings.Repeat("n", state.MaxName+1)))
	r.expect(mvccwire.ErrAuthTooLarge, auth(&pb.AuthUserAddRequest{
		Name:           "u",
		HashedPassword: hashed(strings.Repeat("p", state.MaxUser)),
	}))
	long := strings.Repeat("k", state.MaxRole-1000)
	for i := range state.MaxAuth / state.MaxRole {
		r.apply(addRole(fmt.Sprint(i)))
		r.expect(nil, allow(fmt.Sprint(i), -1, long, ""))
	}

	r.expect(mvccwire.ErrAuthTooLarge, allow("0", -1, long[:1000], ""))
	r.apply(addRole("last"))
	r.expect(mvccwire.ErrAuthTooLarge, allow("last", -1, long, ""))
	r.expect(nil, auth(&pb.AuthRoleDeleteRequest{Role: "0"}))
	r.expect(nil, allow("last", -1, long, ""))
}

func TestACheckThatNeedsTooManySeeksIsRefused(t *testing.T) {
	r := start(t, mvcc.Options{}).enableAuthForAnn()
	commands := [][]byte{}
	deletes := []proto.Message{}
	for i := range 200 {
		commands = append(commands, addRole(fmt.Sprint(i)), grantRole("ann", fmt.Sprint(i)))
	}
	for range 3000 { // alternating, so that each needs a seek in every role
		deletes = append(deletes, &pb.DeleteRangeRequest{Key: []byte("a")}, &pb.DeleteRangeRequest{Key: []byte("c")})
	}
	r.apply(append(commands, allow("app", authpb.Permission_WRITE, "c", ""))...)
	r.expect(nil, as(ann, txn(deletes[:128]...)))
	r.expect(mvccwire.ErrTooMuchWork, as(ann, txn(deletes...)))
}

func TestARoleOfManyUsersIsDeletedInBoundedMemory(t *testing.T) {
	small := start(t, mvcc.Options{FlushBytes: 1 << 10}).enableAuthForAnn()
	large := start(t, mvcc.Options{}).enableAuthForAnn()
	var commands [][]byte
	for i := range 300 {
		commands = append(commands, addUser(fmt.Sprint(i)), grantRole(fmt.Sprint(i), "app"))
	}
	for _, r := range []*replica{small, large} {
		r.apply(commands...)
		r.expect(nil, auth(&pb.AuthRoleDeleteRequest{Role: "app"}))
	}
	small.crash()
	if !bytes.Equal(small.state(), large.state()) || bytes.Contains(large.state(), []byte("app")) {
		t.Error("the command has not gone straight to the file, or has left the role with a user")
	}
}

func TestUsersCountInTheHashAndSurviveSalvageAndBump(t *testing.T) {
	r := start(t, mvcc.Options{}).enableAuthForAnn()
	hash := r.query(mvccwire.Request(mvccwire.OpHash, nil))
	r.apply(addUser("bob"))
	if bytes.Equal(hash, r.query(mvccwire.Request(mvccwire.OpHash, nil))) {
		t.Error("a new user leaves the hash as it was")
	}

	must(t, r.Flush())
	var salvaged, bumped bytes.Buffer
	file := mvcc.File{Path: r.path(), Group: 1}
	must(t, errors.Join(file.Verify(), file.WriteState(&salvaged)))
	must(t, bump(&bumped, &salvaged, 1000))
	restored := start(t, mvcc.Options{})
	must(t, restored.Restore(1, &bumped))
	restored.make(1).expect(nil, as(ann, put("a", 1)))
	restored.expect(mvccwire.ErrPermissionDenied, as(ann, put("b", 1)))

	// A program that knows only leases and records must not produce a keyspace that nobody can log
	// in to.
	from, err := state.NewReader(bytes.NewReader(r.state()))
	must(t, err)
	w := state.NewWriter(io.Discard, from.Head())
	must(t, from.Each(w.Lease, w.Record))
	if !errors.Is(w.Close(), state.ErrInvalid) {
		t.Error("a copy without the users passes")
	}

	old := slices.Concat([]byte("FLKS\x01"), r.state()[5:])
	if !errors.Is(restored.Restore(9, bytes.NewReader(old)), state.ErrInvalid) {
		t.Error("users in format 1 pass")
	}
}

// BenchmarkRights compares the owner, who is not checked, with a user whose role has 1,000 ranges.
func BenchmarkRights(b *testing.B) {
	r, puts := filled(b, 100_000, 256)
	r.enableAuthForAnn()
	for i := range 1000 {
		r.apply(allow("app", authpb.Permission_READWRITE, fmt.Sprintf("/other/%d/", i), fmt.Sprintf("/other/%d0", i)))
	}
	r.apply(allow("app", authpb.Permission_READWRITE, "/registry/", "/registry0"))
	get := request(mvccwire.OpRange, &pb.RangeRequest{Key: objectKey(5)})
	for _, who := range []string{"owner", "user"} {
		if who == "user" {
			get, puts[0] = as(ann, get), as(ann, puts[0])
		}
		must(b, r.Flush())
		b.Run("get/"+who, func(b *testing.B) { measure(b, func(int) { r.query(get) }) })
		b.Run("put/"+who, func(b *testing.B) { measure(b, func(int) { r.expect(nil, puts[0]) }) })
	}
}

func TestACachedPermissionServesOneUserUntilRightsChange(t *testing.T) {
	r := start(t, mvcc.Options{}).enableAuthForAnn()
	r.expect(nil, addUser("bob"))
	get := request(mvccwire.OpRange, &pb.RangeRequest{Key: []byte("a1")})
	must(t, r.serve(as(ann, get)))
	if err := r.serve(as(mvccwire.Caller{User: "bob"}, get)); err != mvccwire.ErrPermissionDenied {
		t.Errorf("bob reads after ann: %v", err)
	}
	r.expect(nil, auth(&pb.AuthUserRevokeRoleRequest{Name: "ann", Role: "app"}))
	if err := r.serve(as(ann, get)); err != mvccwire.ErrPermissionDenied {
		t.Errorf("ann reads without her role: %v", err)
	}
}
