//go:build integration

package keyspaces_test

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/status/findings"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/server/etcd/etcdtest"
)

// oneNode is a simulated cluster of one node, whose methods fail the test after an error.
type oneNode struct {
	*etcdtest.Cluster
	t *testing.T
}

func (c oneNode) ok(_ any, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c oneNode) put(keyspace, value string) {
	c.t.Helper()
	kv := pb.NewKVClient(c.Dial(1, keyspace))
	c.ok(kv.Put(c.t.Context(), &pb.PutRequest{Key: []byte("k"), Value: []byte(value)}))
}

// wantKept requires that status names the keyspace, and that its advice leads to the value.
func (c oneNode) wantKept(keyspace, value string) {
	c.t.Helper()
	status, err := c.Client().Survey(c.t.Context())
	c.ok(status, err)
	var command []string
	for _, f := range status.Findings {
		if f.Code == findings.ReplacedKept.Code {
			_, rest, _ := strings.Cut(f.Next, "`flotilla keyspace copy ")
			names, _, _ := strings.Cut(rest, "`")
			command = strings.Fields(names)
		}
	}
	if len(command) != 2 || command[0] != keyspace {
		c.t.Fatalf("nothing advises to copy %s: %+v", keyspace, status.Findings)
	}

	c.ok(c.Client().CopyKeyspace(c.t.Context(), command[0], command[1], 0))
	r, err := pb.NewKVClient(c.Dial(1, command[1])).Range(c.t.Context(), &pb.RangeRequest{Key: []byte("k")})
	if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != value {
		c.t.Errorf("the copy has %v, %v", r, err)
	}
}

func TestKeyspaceThatIsSetAsideFreesItsNameAndKeepsItsKeys(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, ctx := oneNode{etcdtest.Simulate(t, etcdtest.Options{}), t}, t.Context()
		name := strings.Repeat("n", 63) // too long to be part of another name
		old := c.Create(name)
		c.put(name, "only here")
		kept, err := ops.SetAside.Call(ctx, c.Client(), ops.KeyspaceRequest{Keyspace: name})
		c.ok(kept, err)
		if !c.Node(1).Keyspaces.Retired(ctx, old) {
			t.Error("a node that is cut off could still write to it")
		}
		if c.Create(name) == old || c.Node(1).Host.Admin().DiscardKeyspace(ctx, old) == nil {
			t.Error("the name is not free, or the keyspace can be discarded")
		}

		again, err := ops.SetAside.Call(ctx, c.Client(), ops.KeyspaceRequest{Keyspace: kept.Name})
		if err != nil || again != kept {
			t.Errorf("%s is set aside again as %s, %v", kept.Name, again.Name, err)
		}
		c.wantKept(kept.Name, "only here")
	})
}

// In each case, the keyspace idle is treated like used but never resumed, and so must expire.
func TestKeyspaceThatWasResumedNeverExpires(t *testing.T) {
	for name, x := range map[string]struct {
		top level.Level
		// replace sets a keyspace aside with an expiry, and pass lets that time go by.
		replace func(c oneNode, name string, id flotilla.GroupID)
		pass    func(c oneNode)
	}{
		"at level 8": {level.Version08, setAsideForAMinute, func(oneNode) {}},
		"below level 8": {level.Version07, restoreOver, func(c oneNode) {
			c.Kill(1) // a day with a node's timers would take long
			time.Sleep(25 * time.Hour)
			c.Restart(1)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				c := oneNode{etcdtest.Simulate(withTopLevel{t, x.top}, etcdtest.Options{}), t}
				time.Sleep(5 * time.Second) // until the node has registered its level
				if x.top == level.Version08 {
					raise := catalog.RaiseLevel{To: x.top}
					c.ok(c.Node(1).Host.Group(wire.MetadataGroup).Propose(t.Context(), raise.Append(nil)))
				}
				used, idle := c.Create("used"), c.Create("idle")
				x.replace(c, "used", used)
				x.replace(c, "idle", idle)

				admin, kept := c.Node(1).Host.Admin(), c.Node(1).Host.View().NameOf(used)
				c.ok(nil, admin.SetKeyspaceSuspended(t.Context(), kept, false))
				c.put(kept, "written after the replacement")
				c.ok(nil, admin.SetKeyspaceSuspended(t.Context(), kept, true))

				x.pass(c)
				time.Sleep(3 * time.Minute)
				if name := c.Node(1).Host.View().NameOf(idle); name != "" {
					t.Errorf("%s has not expired", name)
				}
				c.wantKept(kept, "written after the replacement")
			})
		})
	}
}

func setAsideForAMinute(c oneNode, name string, id flotilla.GroupID) {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	until := time.Now().Add(time.Minute).Unix()
	change := catalog.SetAside{ID: id, Name: name, NewName: name + catalog.ReplacedSuffix(id), Until: until}
	c.ok(c.Node(1).Host.Group(wire.MetadataGroup).Propose(ctx, change.Append(nil)))
	c.Node(1).Keyspaces.Retire(ctx, id)
}

func restoreOver(c oneNode, name string, id flotilla.GroupID) {
	var saved bytes.Buffer
	c.ok(nil, c.Node(1).Keyspaces.Store().Lookup(id).WriteState(&saved))
	options := flotilla.RestoreOptions{State: true, Replace: true}
	c.ok(c.Node(1).Host.Admin().RestoreKeyspace(c.t.Context(), name, &saved, options))
}
