//go:build integration

package etcd_test

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"path"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// permissions is a set of things that a caller may do in a keyspace.
type permissions int

const (
	mayReach   permissions = 1 << iota // reach it
	mayLogIn                           // have an identity there
	change                             // not be read-only
	readKeys                           // read the keys below "secret"
	writeKeys                          // write them
	inspect                            // read what only administrators may
	administer                         // change what only they may
	fence                              // raise and lift alarms, and renew any lease
	readSite                           // read the description of the whole cluster
	reportSite                         // report the copies that a standby has deleted

	nothing    permissions = 0
	limited                = mayReach | mayLogIn | change
	readOnly               = mayReach | mayLogIn | readKeys | inspect
	everything             = mayReach | mayLogIn | change | readKeys | writeKeys | inspect | administer | fence
)

// methodRequests has a request for every method, and what it needs. Each targets what seedSecret
// has created. <x> stands for x in base64.
var methodRequests = map[string]struct {
	needs permissions
	body  string
}{
	"KV/Range":       {readKeys, `{"key":"<app/>","range_end":"<z>"}`},
	"KV/RangeStream": {readKeys, `{"key":"<secret/7>","serializable":true}`},
	"KV/Put":         {writeKeys, `{"key":"<secret/new>","prev_kv":true}`},
	"KV/DeleteRange": {writeKeys, `{"key":"<secret/7>","prev_kv":true}`},
	"KV/Txn":         {writeKeys, `{"success":[{"request_txn":{"success":[{"request_put":{"key":"<secret/7>","prev_kv":true}}]}}]}`},
	"KV/Compact":     {administer, `{"revision":1}`},
	"Watch/Watch":    {readKeys, `{"create_request":{"key":"<app/>","range_end":"<z>","start_revision":1}}`},

	"Lease/LeaseGrant":      {limited, `{"ID":7,"TTL":600}`},
	"Lease/LeaseRevoke":     {writeKeys, `{"ID":7}`},
	"Lease/LeaseKeepAlive":  {fence, `{"ID":7}`},
	"Lease/LeaseTimeToLive": {readKeys, `{"ID":7,"keys":true}`},
	"Lease/LeaseLeases":     {readKeys, `{}`},

	"Lock/Lock":         {writeKeys, `{"name":"<secret>","lease":7}`},
	"Lock/Unlock":       {writeKeys, `{"key":"<secret/7>"}`},
	"Election/Campaign": {writeKeys, `{"name":"<secret>","lease":7}`},
	"Election/Proclaim": {writeKeys, `{"leader":{"name":"<secret>","key":"<secret/7>","rev":2,"lease":7}}`},
	"Election/Resign":   {writeKeys, `{"leader":{"name":"<secret>","key":"<secret/7>","rev":2,"lease":7}}`},
	"Election/Leader":   {readKeys, `{"name":"<seen>"}`},
	"Election/Observe":  {readKeys, `{"name":"<seen>"}`},

	"Maintenance/Status":     {mayLogIn, `{}`},
	"Maintenance/Alarm":      {fence, `{"action":"DEACTIVATE","alarm":"NOSPACE"}`},
	"Maintenance/Hash":       {inspect, `{}`},
	"Maintenance/HashKV":     {inspect, `{}`},
	"Maintenance/Defragment": {administer, `{}`},
	// this one and others that are not served give advice
	"Maintenance/MoveLeader": {inspect, `{}`},
	"Maintenance/Downgrade":  {inspect, `{}`},
	"Maintenance/Snapshot":   {inspect, `{}`},
	"Cluster/MemberList":     {mayLogIn, `{"linearizable":true}`},
	"Cluster/MemberAdd":      {inspect, `{}`},
	"Cluster/MemberRemove":   {inspect, `{}`},
	"Cluster/MemberUpdate":   {inspect, `{}`},
	"Cluster/MemberPromote":  {inspect, `{}`},
	"Site/Describe":          {readSite, `{}`},
	"Site/SettleOrphans":     {reportSite, `{}`},
	"Health/Check":           {nothing, `{}`},
	"Health/List":            {nothing, `{}`},
	"Health/Watch":           {nothing, `{}`},

	"Auth/Authenticate":         {nothing, ``}, // not sent: the tests of logins try it
	"Auth/AuthStatus":           {mayReach, `{}`},
	"Auth/AuthEnable":           {administer, `{}`},
	"Auth/AuthDisable":          {administer, `{}`},
	"Auth/UserAdd":              {administer, `{"name":"new","options":{"no_password":true}}`},
	"Auth/UserChangePassword":   {administer, `{"name":"victim"}`},
	"Auth/UserDelete":           {administer, `{"name":"victim"}`},
	"Auth/UserGrantRole":        {administer, `{"user":"victim","role":"root"}`},
	"Auth/UserRevokeRole":       {administer, `{"name":"victim","role":"victim"}`},
	"Auth/UserGet":              {inspect, `{"name":"victim"}`},
	"Auth/UserList":             {inspect, `{}`},
	"Auth/RoleAdd":              {administer, `{"name":"new"}`},
	"Auth/RoleDelete":           {administer, `{"role":"victim"}`},
	"Auth/RoleGrantPermission":  {administer, `{"name":"victim","perm":{"key":"<secret/7>"}}`},
	"Auth/RoleRevokePermission": {administer, `{"role":"victim","key":"<victim/>","range_end":"<victim0>"}`},
	"Auth/RoleGet":              {inspect, `{"role":"victim"}`},
	"Auth/RoleList":             {inspect, `{}`},
}

var (
	inBase64 = regexp.MustCompile(`<[^>]*>`)
	refusal  = regexp.MustCompile(`permission denied|user name is empty|invalid auth token|does not trust|different keyspaces|may not use a keyspace|a standby needs a certificate|only a standby reports`)
)

// testCaller is one kind of caller that selects one keyspace by its host name.
type testCaller struct {
	name            string
	endpoint        etcdcaller.Endpoint
	keyspace, token string
	allowed         permissions
}

// overGRPC returns a function that makes a call, and returns its first message or its error
// as text.
func (v testCaller) overGRPC(t *testing.T) func(etcd.Method, string) string {
	conn := v.endpoint.Dial(t, v.keyspace+"."+etcdtest.Domain)
	return func(m etcd.Method, body string) string {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if v.token != "" {
			ctx = withToken(ctx, v.token)
		}
		var request, response proto.Message = &pb.RangeRequest{}, &emptypb.Empty{}
		if m.Request != nil {
			request = m.Request.ProtoReflect().New().Interface()
		}
		wantError(t, protojson.Unmarshal([]byte(body), request), nil)
		stream := mustValue(conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, m.Name))
		_ = stream.SendMsg(request) // RecvMsg has the error
		if err := stream.RecvMsg(response); err != nil {
			return err.Error()
		}
		return string(response.ProtoReflect().GetUnknown())
	}
}

// overJSON is overGRPC for the gateway. It returns "" for a method that has no path there.
func (v testCaller) overJSON(t *testing.T) func(etcd.Method, string) string {
	transport := &http.Transport{TLSClientConfig: v.endpoint.TLS.Clone(), ForceAttemptHTTP2: false}
	scheme := "http"
	transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return v.endpoint.Cluster.DialTCP(ctx, v.endpoint.Addr)
	}
	t.Cleanup(transport.CloseIdleConnections)
	if v.endpoint.TLS != nil {
		scheme = "https"
	}

	return func(m etcd.Method, body string) string {
		r := mustValue(http.NewRequest(
			http.MethodPost,
			fmt.Sprintf("%s://%s.%s%s", scheme, v.keyspace, etcdtest.Domain, m.Path),
			strings.NewReader(body),
		))
		r.Header.Set("Authorization", v.token)
		response := mustValue(transport.RoundTrip(r))
		defer response.Body.Close()
		line, _ := bufio.NewReader(response.Body).ReadString('\n')
		return line
	}
}

// seedSecret gives a keyspace what the attempts target.
func seedSecret(t *testing.T, owner *grpc.ClientConn) {
	eventuallyEquals(t, nil, func() error {
		return errOf(pb.NewLeaseClient(owner).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 600}))
	})
	mustValue(pb.NewKVClient(owner).Put(t.Context(), &pb.PutRequest{
		Key:   []byte("secret/7"),
		Value: []byte("SECRET"),
		Lease: 7,
	}))
	wantError(t, tryPut(t.Context(), owner, "seen/1", "SECRET"), nil)
}

// stateOf returns text that differs after any change of keys, leases, users or roles.
func stateOf(t *testing.T, owner *grpc.ClientConn) string {
	ctx := t.Context()
	hash := mustValue(pb.NewMaintenanceClient(owner).Hash(ctx, &pb.HashRequest{}))
	auth := mustValue(pb.NewAuthClient(owner).AuthStatus(ctx, &pb.AuthStatusRequest{}))
	leases := mustValue(pb.NewLeaseClient(owner).LeaseLeases(ctx, &pb.LeaseLeasesRequest{}))
	return fmt.Sprint(hash.Hash, hash.Header.Revision, auth.Enabled, auth.AuthRevision, len(leases.Leases))
}

// everyCaller returns the rows of the tables in docs/reference/access.md, at one node. The
// keyspaces "on" and "other" have Auth on, "open" is marked as open, and "off" is neither. "on" and
// "off" trust the same CA.
func everyCaller(
	t *testing.T,
	c *etcdtest.Cluster,
	node flotilla.NodeID,
	ca *etcdtest.Authority,
	tokens map[string]string,
) []testCaller {
	n := c.Node(node)
	ours := func(rights pki.Rights) etcdcaller.Endpoint { return etcdcaller.At(c, n.Addr, c.ClientTLS(rights)) }
	foreign := func(name string) etcdcaller.Endpoint { return etcdcaller.At(c, n.Addr, c.ForeignTLS(ca, name)) }
	admin := ours(pki.AllRights())
	tenant := ours(tenantOf("on"))
	anonymous := etcdcaller.At(c, n.Addr, c.AnonymousTLS())
	reader := ours(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "on", ReadOnly: true})
	loopback := anotherPort(t, c, n, etcd.Config{Plain: true})
	unsafe := anotherPort(t, c, n, etcd.Config{UnsafePlain: true})
	root, app, other := tokens["root@on"], tokens["app@on"], tokens["root@other"]
	all := []testCaller{
		{"administrator", admin, "on", "", everything | readSite | reportSite},
		{"administrator as app", admin, "on", app, limited | readSite | reportSite},
		{"tenant", tenant, "on", "", everything},
		{"tenant as app", tenant, "on", app, limited},
		{"tenant with another's token", tenant, "other", other, nothing},
		{"reader", reader, "on", "", readOnly},
		{"reader as root", reader, "on", root, readOnly},
		{"reader as app", reader, "on", app, mayReach | mayLogIn},
		{"reader of all", ours(pki.Rights{Scope: pki.ScopeCluster, ReadOnly: true}), "off", "", readOnly | readSite},
		{"standby", ours(pki.StandbyRights()), "on", "", readOnly | fence | readSite | reportSite},
		{"metrics as root", ours(pki.Rights{Scope: pki.ScopeMetrics}), "on", root, nothing},
		{"certificate of root", foreign("root"), "on", "", everything},
		{"certificate of app", foreign("app"), "on", "", limited},
		{"certificate of root as app", foreign("root"), "on", app, limited},
		{"certificate without a name", foreign(""), "on", "", mayReach},
		{"certificate of app with Auth off", foreign("app"), "off", "", everything},
		{"untrusted certificate of root", foreign("root"), "other", "", nothing},
		{"untrusted certificate with a token", foreign("root"), "other", other, nothing},
		{"loopback", loopback, "on", "", mayReach},
		{"loopback with Auth off", loopback, "off", "", everything},
	}
	for name, d := range map[string]etcdcaller.Endpoint{"loopback": loopback, "TLS": anonymous, "plain text": unsafe} {
		all = append(all,
			testCaller{name + " as root", d, "on", root, everything},
			testCaller{name + " as app", d, "on", app, limited},
			testCaller{name + " with another's token", d, "on", other, nothing},
			testCaller{
				name + " with a token that lacks its proof",
				d,
				"on",
				root[:strings.LastIndex(root, ".")+1],
				nothing,
			},
			testCaller{name + " at an open keyspace", d, "open", "", everything})
		if d != loopback {
			all = append(all, testCaller{name, d, "on", "", nothing},
				testCaller{name + " at a closed keyspace", d, "off", "", nothing},
				testCaller{name + " at no keyspace", d, "none", "", nothing},
				testCaller{
					name + " with the token of a keyspace without users",
					d,
					"off",
					tokens["anybody@off"],
					nothing,
				})
		}
	}

	for i := range all {
		// that port trusts every local process with the cluster, and users guard only their
		// keyspace
		if all[i].endpoint == loopback {
			all[i].allowed |= readSite | reportSite
		}
	}
	return all
}

func TestNoCallerGoesBeyondItsRights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:  2,
			TLS:    true,
			Host:   func(c *flotilla.Config) { c.Replication = 1 },
			Server: func(c *etcd.Config) { c.Passwords = true },
		})
		ca := etcdtest.NewAuthority(t, "theirs")
		owners := map[string]*grpc.ClientConn{}
		tokens := map[string]string{}
		for _, name := range []string{"default", "on", "other", "open", "off"} {
			c.Create(name)
			owners[name] = c.Dial(1, name)
			seedSecret(t, owners[name])
		}

		c.Trust("on", ca)
		c.Trust("off", ca)
		c.SetOpen("open", true)
		enableAuth(t, c, "on", "app", "victim")
		enableAuth(t, c, "other")
		for _, login := range []string{"root@on", "app@on", "root@other", "anybody@off"} {
			user, keyspace, _ := strings.Cut(login, "@")
			tokens[login] = mustValue(logIn(t.Context(), owners[keyspace], user, passwordOf(user)))
		}

		states := func() (all string) {
			for _, name := range []string{"default", "on", "other", "open", "off"} {
				all += name + ": " + stateOf(t, owners[name]) + "\n"
			}
			return all
		}
		// gRPC goes through the node that has no replica of "on", and JSON through the one
		// that has.
		var tries []func(allowed bool)
		for _, v := range everyCaller(t, c, 3-c.Leader("on"), ca, tokens) {
			tries = append(tries, v.tryAll(t, "gRPC", v.overGRPC(t)))
		}

		for _, v := range everyCaller(t, c, c.Leader("on"), ca, tokens) {
			tries = append(tries, v.tryAll(t, "JSON", v.overJSON(t)))
		}
		before := states()
		for _, try := range tries {
			try(false)
		}
		if after := states(); after != before {
			t.Errorf("calls that were refused have changed\n%s\nto\n%s", before, after)
		}

		untouched := stateOf(t, owners["default"]) + stateOf(t, owners["other"])
		for _, try := range tries {
			try(true)
		}
		if stateOf(t, owners["default"])+stateOf(t, owners["other"]) != untouched {
			t.Error("calls have changed a keyspace that they were not for")
		}
	})
}

// tryAll returns a function that makes either all calls that v may make, or all others.
func (v testCaller) tryAll(t *testing.T, transport string, call func(etcd.Method, string) string) func(allowed bool) {
	return func(allowed bool) {
		for _, m := range etcd.Methods() {
			name := path.Ext(path.Dir(m.Name))[1:] + "/" + path.Base(m.Name)
			a, found := methodRequests[name]
			if !found {
				t.Fatalf("no attempt at %s", name)
			}

			// would change what the others may
			switches := name == "Auth/AuthEnable" || name == "Auth/AuthDisable"
			if allowed != (v.allowed&a.needs == a.needs) || allowed && switches ||
				name == "Auth/Authenticate" || transport == "JSON" && m.Path == "" {
				continue
			}

			got := call(m, inBase64.ReplaceAllStringFunc(a.body, func(s string) string {
				return base64.StdEncoding.EncodeToString([]byte(s[1 : len(s)-1]))
			}))
			if refusal.MatchString(got) == allowed || strings.Contains(got, "Unavailable") {
				t.Errorf("%s, %s over %s: allowed is %v, but got %.200q", v.name, name, transport, allowed, got)
			}
		}
	}
}
