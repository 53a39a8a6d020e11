package keyspaces_test

import (
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/testutil/admintest"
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
	synctest.Test(t, func(t *testing.T) {
		c, ctx := oneNode{etcdtest.Simulate(t, etcdtest.Options{}), t}, t.Context()
		name := strings.Repeat("n", 63) // too long to be part of another name
		old := c.Create(name)
		c.put(name, "only here")
		kept, err := ops.SetAside.Call(ctx, c.Client(), ops.KeyspaceRequest{Keyspace: name})
		c.ok(kept, err)
		if !c.Node(1).Keyspaces.Lifecycle().Retired(ctx, old) {
			t.Error("a node that is cut off could still write to it")
		}
		if c.Create(name) == old || admintest.Of(c.Node(1).Host).Lifecycle.Discard(ctx, old) == nil {
			t.Error("the name is not free, or the keyspace can be discarded")
		}

		again, err := ops.SetAside.Call(ctx, c.Client(), ops.KeyspaceRequest{Keyspace: kept.Name})
		if err != nil || again != kept {
			t.Errorf("%s is set aside again as %s, %v", kept.Name, again.Name, err)
		}
		c.wantKept(kept.Name, "only here")
	})
}
