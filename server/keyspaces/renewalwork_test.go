//go:build integration

package keyspaces_test

import (
	"fmt"
	"slices"
	"testing"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
)

// The rights to a lease cost a seek for each of its keys and each of the user's roles. A tenant
// chooses both numbers. This runs on the real clock, because a computation takes no simulated time.
func TestCostlyKeepAlivesEndWithTheirCall(t *testing.T) {
	t.Parallel()
	const roles, keys = 400, 400
	c := etcdtest.Start(t, etcdtest.Options{Complete: true})
	n, g := c.Node(1), c.Create("default")
	text := func(field int, s string) []byte { return mvccwire.AppendBytes(nil, field, []byte(s)) }
	do := func(op mvccwire.Op, fields ...[]byte) {
		t.Helper()
		result, err := n.Host.Group(g).ProposeWait(t.Context(), mvccwire.Request(op, slices.Concat(fields...)))
		if err == nil {
			_, err = mvccwire.ReadAnswer(result.Value)
		}
		if err != nil {
			t.Fatal(op, err)
		}
	}
	auth := func(call mvccwire.AuthCall, fields ...[]byte) {
		t.Helper()
		do(mvccwire.OpAuth, call.Message(slices.Concat(fields...)))
	}
	give := func(user, role string) {
		auth(mvccwire.RoleAdd, text(1, role))
		auth(mvccwire.UserGrantRole, text(1, user), text(2, role))
	}
	auth(mvccwire.UserAdd, text(1, "root"))
	auth(mvccwire.UserAdd, text(1, "u"))
	give("root", "root")
	for i := range roles {
		give("u", fmt.Sprint("empty", i))
	}

	give("u", "last")
	do(mvccwire.OpLeaseGrant, mvccwire.AppendInt(nil, 1, 1000), mvccwire.AppendInt(nil, 2, 7))
	for i := range keys {
		key := fmt.Sprint("k", i)
		auth(
			mvccwire.RoleGrantPermission,
			text(1, "last"),
			mvccwire.AppendBytes(nil, 2, append(mvccwire.AppendInt(nil, 1, 1), text(2, key)...)),
		)
		do(mvccwire.OpPut, text(1, key), mvccwire.AppendInt(nil, 3, 7))
	}

	auth(mvccwire.AuthEnable)
	costly := mvccwire.RequestAs(mvccwire.OpLeaseRenew, mvccwire.Caller{User: "u"}, mvccwire.AppendInt(nil, 1, 7))
	commands := append([][]byte{mvccwire.Request(mvccwire.OpLeaseRenew, nil)}, slices.Repeat([][]byte{costly}, 255)...)
	if _, err := n.Keyspaces.Extend(t.Context(), g, commands); err == nil {
		t.Error("the leader has worked through all of them, long after the caller had stopped waiting")
	}
}
