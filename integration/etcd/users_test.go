package etcd

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"io"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

// The callers of a random run with users. The forger has a token that no server has issued, and
// nobody has none.
const (
	rootUser = "root"
	forger   = "forger"
	nobody   = ""
)

var (
	ordinaryUsers = []string{"alice", "bob", "carol@example.com"}
	ordinaryRoles = []string{"one", "two", "three"}
	// grantable are the ranges of permissions. Some touch or overlap, so that only several together
	// cover a request, and the last two are invalid. They are few, so that a revocation often names
	// one that was granted.
	grantable = [][2]string{
		{"\x00", "\x00"},
		{"\x00", "a"},
		{"a", "b"},
		{"a", ""},
		{"a\x00", "a/2"},
		{"a/2", "\xff"},
		{"b", "\x00"},
		{"b/1", ""},
		{"b", "a"},
		{"", "a"},
	}
)

// users is what a random run knows of the Auth store.
type users struct {
	enabled   bool
	passwords map[string]string
	// stepsOn and stepsOff count the steps with Auth on and off, and writes those of ordinary users
	// with Auth on that changed keys.
	stepsOn, stepsOff, writes int
}

// compareAuthCall compares a call of the Auth service, given the name of its method and its path
// below /v3/auth/.
func compareAuthCall[R proto.Message](g *randomRun, method, path string, request proto.Message) bool {
	return compareCall[R](g, "/etcdserverpb.Auth/"+method, "/v3/auth/"+path, request)
}

// startUsers makes users with differing rights, and switches Auth on.
func (g *randomRun) startUsers() {
	g.users = &users{passwords: map[string]string{}}
	for _, s := range g.sides() {
		s.tokens[forger] = "forged.1"
	}
	g.authStatus()
	g.enable() // fails because there is no root
	g.restoreUsers()
}

// restoreUsers undoes enough of the random changes that Auth is on, and that every user exists, may
// do something, and has a token.
func (g *randomRun) restoreUsers() {
	g.restoreUser(rootUser, rootUser)
	for i, user := range ordinaryUsers {
		role := ordinaryRoles[i]
		compareAuthCall[*pb.AuthRoleAddResponse](g, "RoleAdd", "role/add", &pb.AuthRoleAddRequest{Name: role})
		g.grantPermission(role, authpb.Permission_READWRITE, grantable[[]int{0, 2, 6}[i]])
		g.restoreUser(user, role)
	}
	g.enable()
	for _, user := range ordinaryUsers {
		g.login(user, g.users.passwords[user])
	}
}

func (g *randomRun) restoreUser(user, role string) {
	if _, exists := g.users.passwords[user]; !exists {
		g.addUser(user, false)
		g.changePassword(user, true)
	}
	g.grantRole(user, role)
}

// stepAsRandomUser is a step of a random run with users.
func (g *randomRun) stepAsRandomUser() {
	r, u := g.random, g.users
	if r.oneIn(50) {
		g.changeUsers()
	}
	defer g.actAs(g.someCaller())()

	r.noEmptyRanges = u.enabled && g.caller != rootUser
	before := r.revision
	switch n := r.IntN(100); {
	case n < 8:
		g.askAuth()
	case n < 10:
		g.askMaintenance()
	case n < 12:
		g.watchAsCaller()
	case n < 14:
		g.watchOverJSON()
	default:
		g.step()
	}

	if !u.enabled {
		u.stepsOff++
	} else {
		u.stepsOn++
		if g.caller != rootUser && r.revision == before+1 {
			u.writes++
		}
	}
}

func (g *randomRun) someCaller() string {
	if g.random.oneIn(4) {
		return oneOf(g.random, rootUser, rootUser, rootUser, nobody, forger)
	}
	return oneOf(g.random, ordinaryUsers...)
}

func (g *randomRun) someUser() string {
	if g.random.oneIn(5) {
		return oneOf(g.random, rootUser, rootUser, "", "unknown")
	}
	return oneOf(g.random, ordinaryUsers...)
}

func (g *randomRun) someRole() string {
	if g.random.oneIn(6) {
		return oneOf(g.random, rootUser, rootUser, "", "unknown")
	}
	return oneOf(g.random, ordinaryRoles...)
}

// changeUsers plays a run of random changes. Root's watches are closed meanwhile, since root may
// get a new token.
func (g *randomRun) changeUsers() {
	g.closeWatches()
	if !g.users.enabled && g.random.oneIn(2) || g.random.oneIn(6) {
		g.restoreUsers()
	}
	for range 12 {
		back := g.actAs(oneOf(g.random, rootUser, rootUser, rootUser, g.someCaller()))
		g.changeAuth()
		back()
		g.authStatus() // its revision counts the changes
	}
	for _, user := range ordinaryUsers {
		if !g.random.oneIn(3) { // the others try their old tokens
			g.login(user, g.users.passwords[user])
		}
	}
	g.openWatches()
}

func (g *randomRun) changeAuth() {
	r, user, role, span := g.random, g.someUser(), g.someRole(), oneOf(g.random, grantable...)
	switch n := r.IntN(100); {
	case n < 25:
		g.grantPermission(role, authpb.Permission_Type(r.enum(3)), span)
	case n < 40:
		q := &pb.AuthRoleRevokePermissionRequest{Role: role, Key: []byte(span[0]), RangeEnd: []byte(span[1])}
		compareAuthCall[*pb.AuthRoleRevokePermissionResponse](g, "RoleRevokePermission", "role/revoke", q)
	case n < 54:
		g.grantRole(user, role)
	case n < 66:
		compareAuthCall[*pb.AuthUserRevokeRoleResponse](
			g,
			"UserRevokeRole",
			"user/revoke",
			&pb.AuthUserRevokeRoleRequest{Name: user, Role: role},
		)
	case n < 74:
		compareAuthCall[*pb.AuthRoleAddResponse](g, "RoleAdd", "role/add", &pb.AuthRoleAddRequest{Name: role})
	case n < 78:
		compareAuthCall[*pb.AuthRoleDeleteResponse](
			g,
			"RoleDelete",
			"role/delete",
			&pb.AuthRoleDeleteRequest{Role: role},
		)
	case n < 83:
		g.addUser(user, user != rootUser && r.oneIn(2))
	case n < 87:
		if compareAuthCall[*pb.AuthUserDeleteResponse](
			g,
			"UserDelete",
			"user/delete",
			&pb.AuthUserDeleteRequest{Name: user},
		) {
			delete(g.users.passwords, user)
		}
	case n < 93:
		g.changePassword(user, !r.oneIn(4))
	case n < 95:
		compareAuthCall[*pb.AuthRoleGrantPermissionResponse](
			g,
			"RoleGrantPermission",
			"role/grant",
			&pb.AuthRoleGrantPermissionRequest{Name: role},
		)
	case n < 98:
		g.enable()
	default:
		if compareAuthCall[*pb.AuthDisableResponse](g, "AuthDisable", "disable", &pb.AuthDisableRequest{}) {
			g.users.enabled = false
		}
	}
}

func (g *randomRun) enable() {
	if compareAuthCall[*pb.AuthEnableResponse](g, "AuthEnable", "enable", &pb.AuthEnableRequest{}) && !g.users.enabled {
		g.users.enabled = true
		g.loginRoot()
	}
}

// loginRoot replaces a token that has become invalid. The random run needs root to compare
// the stores.
func (g *randomRun) loginRoot() {
	if !g.login(rootUser, g.users.passwords[rootUser]) {
		g.t.Fatal(g.where, "root cannot log in")
	}
}

// login sends no token, like etcd's client.
func (g *randomRun) login(user, password string) bool {
	if len(g.users.passwords) == 0 { // a keyspace without users gives everybody a token
		return false
	}
	defer g.actAs(nobody)()
	ok := compareAuthCall[*pb.AuthenticateResponse](
		g,
		"Authenticate",
		"authenticate",
		&pb.AuthenticateRequest{Name: user, Password: password},
	)
	for _, s := range g.sides() {
		if ok {
			s.tokens[user] = s.issued
		}
	}
	return ok
}

func (g *randomRun) somePassword() string {
	return oneOf(g.random, "secret", "pässword", strings.Repeat("x", 72))
}

func (g *randomRun) addUser(user string, noPassword bool) {
	q := &pb.AuthUserAddRequest{Name: user, Password: g.somePassword()}
	if noPassword || g.random.oneIn(2) {
		q.Options = &authpb.UserAddOptions{NoPassword: noPassword}
	}
	if compareAuthCall[*pb.AuthUserAddResponse](g, "UserAdd", "user/add", q) {
		g.users.passwords[user] = q.Password
	}
}

// changePassword sends the password or its hash. The hash has the minimum cost, which keeps the
// random run's many logins quick.
func (g *randomRun) changePassword(user string, hashed bool) {
	password := g.somePassword()
	q := &pb.AuthUserChangePasswordRequest{Name: user, Password: password}
	if hashed {
		hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
		must(g.t, err)
		q.Password, q.HashedPassword = "", base64.StdEncoding.EncodeToString(hash)
	}
	if !compareAuthCall[*pb.AuthUserChangePasswordResponse](g, "UserChangePassword", "user/changepw", q) {
		return
	}
	g.users.passwords[user] = password
	if user == rootUser && g.users.enabled {
		g.loginRoot()
	}
}

func (g *randomRun) grantRole(user, role string) {
	compareAuthCall[*pb.AuthUserGrantRoleResponse](
		g,
		"UserGrantRole",
		"user/grant",
		&pb.AuthUserGrantRoleRequest{User: user, Role: role},
	)
}

func (g *randomRun) grantPermission(role string, right authpb.Permission_Type, span [2]string) {
	q := &pb.AuthRoleGrantPermissionRequest{
		Name: role,
		Perm: &authpb.Permission{PermType: right, Key: []byte(span[0]), RangeEnd: []byte(span[1])},
	}
	compareAuthCall[*pb.AuthRoleGrantPermissionResponse](g, "RoleGrantPermission", "role/grant", q)
}

func (g *randomRun) authStatus() {
	compareAuthCall[*pb.AuthStatusResponse](g, "AuthStatus", "status", &pb.AuthStatusRequest{})
}

// askAuth plays a call of the Auth service that changes nothing.
func (g *randomRun) askAuth() {
	switch g.random.IntN(10) {
	case 0, 1, 2:
		// Etcd would take a caller without a login for the user with the empty name, who asks
		// about itself.
		compareAuthCall[*pb.AuthUserGetResponse](
			g,
			"UserGet",
			"user/get",
			&pb.AuthUserGetRequest{Name: cmp.Or(g.someUser(), "unknown")},
		)
	case 3, 4, 5:
		compareAuthCall[*pb.AuthRoleGetResponse](g, "RoleGet", "role/get", &pb.AuthRoleGetRequest{Role: g.roleToGet()})
	case 6:
		compareAuthCall[*pb.AuthUserListResponse](g, "UserList", "user/list", &pb.AuthUserListRequest{})
	case 7:
		compareAuthCall[*pb.AuthRoleListResponse](g, "RoleList", "role/list", &pb.AuthRoleListRequest{})
	case 8:
		g.authStatus()
	default:
		g.login(g.someUser(), oneOf(g.random, g.somePassword(), "", "wrong"))
	}
}

// askMaintenance compares who may make the calls whose answers differ between any two servers.
func (g *randomRun) askMaintenance() {
	if g.release == etcd35 { // it lets everybody make some of them, and refuses the rest in other words
		defer g.actAs(rootUser)()
	}
	method := oneOf(
		g.random,
		pb.Maintenance_Status_FullMethodName,
		pb.Maintenance_Hash_FullMethodName,
		pb.Maintenance_Alarm_FullMethodName,
		pb.Maintenance_Snapshot_FullMethodName,
		pb.Maintenance_Defragment_FullMethodName,
		pb.Cluster_MemberList_FullMethodName,
	)
	var request proto.Message = &emptypb.Empty{}
	// a keyspace asks for no login before any other list of members
	if method == pb.Cluster_MemberList_FullMethodName {
		request = &pb.MemberListRequest{Linearizable: true}
	}

	compareBoth(g.pair, method, func(ctx context.Context, s *side) (*emptypb.Empty, error) {
		stream, err := s.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
		if err != nil {
			return nil, err
		}
		for _ = stream.SendMsg(request); err == nil; { // a failure to send shows when receiving
			err = stream.RecvMsg(&emptypb.Empty{})
		}
		if errors.Is(err, io.EOF) {
			err = nil
		}
		return &emptypb.Empty{}, err
	})
}

// watchAsCaller sets root's streams aside, and watches a few writes on streams of the caller.
func (g *randomRun) watchAsCaller() {
	etcd, subject, watches := g.etcd.watches, g.subject.watches, g.watches
	g.openStreams()
	for range 4 {
		g.watch(g.callersWatch())
	}
	back := g.actAs(rootUser)
	g.write()
	g.write()
	back()
	g.closeWatches()
	g.etcd.watches, g.subject.watches, g.watches = etcd, subject, watches
}

// watchOverJSON compares whether the gateway lets the caller watch.
func (g *randomRun) watchOverJSON() {
	created, leave := g.postStream("/v3/watch", g.json(createWatch(g.callersWatch())))
	created()
	leave()
}

func (g *randomRun) checkUserCoverage() {
	u := g.users
	g.t.Logf("%d steps with Auth on and %d with it off; %d writes of ordinary users", u.stepsOn, u.stepsOff, u.writes)
	if *steps < 2000 {
		return
	}
	if u.stepsOn < *steps/4 || u.writes < *steps/50 {
		g.t.Error("ordinary users did too little with Auth on")
	}

	for _, err := range []error{
		rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty, rpctypes.ErrInvalidAuthToken,
		rpctypes.ErrAuthFailed, rpctypes.ErrUserNotFound,
		rpctypes.ErrRoleNotFound, rpctypes.ErrRoleAlreadyExist, rpctypes.ErrRoleNotGranted,
		rpctypes.ErrPermissionNotGranted, rpctypes.ErrInvalidAuthMgmt,
	} {
		if g.outcomes[err.Error()] == 0 {
			g.t.Errorf("no operation met %q", err)
		}
	}
}
