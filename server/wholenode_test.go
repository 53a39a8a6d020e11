//go:build integration

// These tests need a node with keyspaces. The package that assembles one imports package server, so
// they are external tests.

package server_test

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

var check = testenv.Must

func TestThePageAndShowSayThatAKeyspaceIsSuspended(t *testing.T) {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{Complete: true})
	ctx, n, web := t.Context(), c.Node(1), c.HTTPClient(nil)
	c.Create("a")
	check(t, admintest.Of(n.Host).Lifecycle.SetSuspended(ctx, "a", true))
	stateFor := func(query string) string {
		response, err := web.Get("http://" + n.HTTPAddr + "/v1/status?" + query)
		check(t, err)
		defer response.Body.Close()
		var st protocol.Status
		check(t, json.NewDecoder(response.Body).Decode(&st))
		return st.Keyspaces[0].State
	}
	queries := []string{"name=a&keyspaces=1", "keyspace=a"}
	// for the first election
	poll.Every(100*time.Millisecond).For(time.Minute).Wait(ctx, func() bool {
		state := stateFor(queries[0])
		return state == protocol.GroupOK || state == protocol.GroupSuspended
	})

	for _, query := range queries {
		if state := stateFor(query); state != protocol.GroupSuspended {
			t.Errorf("with %s the state is %q", query, state)
		}
	}

	native, err := client.Dial(ctx, client.Config{
		Endpoints: []string{n.Host.Addr()},
		TLS:       n.Host.TLS().DialNode(protocol.ALPN, 1),
	})
	check(t, err)
	defer native.Close()

	k, _, err := native.ShowKeyspace(ctx, "a")
	if err != nil || k.State != protocol.GroupSuspended || k.History == nil {
		t.Errorf("show has %+v, %v", k, err)
	}

	isSuspended := func(k protocol.KeyspaceStatus) bool { return k.Name == "a" && k.State == protocol.GroupSuspended }
	if st, err := native.Survey(ctx); err != nil || !slices.ContainsFunc(st.Keyspaces, isSuspended) {
		t.Errorf("status has %+v, %v", st.Keyspaces, err)
	}
}
