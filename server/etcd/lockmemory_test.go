//go:build integration

package etcd_test

import (
	"bytes"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
)

// At a node that does not lead, the response to the write of the lock key is fetched with memory
// from the budget.
func TestALargeCampaignReleasesItsMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
		id := c.Create("default")
		for node := flotilla.NodeID(1); node <= 2; node++ {
			conn := c.Dial(node, "default")
			lease := mustValue(pb.NewLeaseClient(conn).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 600})).ID
			request := new(emptypb.Empty) // a CampaignRequest: name, lease and value
			head := mvccwire.AppendBytes(nil, etcdfield.CampaignRequestName, []byte{byte(node)})
			head = mvccwire.AppendInt(head, etcdfield.CampaignRequestLease, lease)
			request.ProtoReflect().SetUnknown(mvccwire.AppendBytes(
				head, etcdfield.CampaignRequestValue, bytes.Repeat([]byte("v"), 100<<10),
			))
			wantError(t, conn.Invoke(t.Context(), "/v3electionpb.Election/Campaign", request, new(emptypb.Empty)), nil)
			eventuallyEquals(t, nil, func() error { return equal(c.Node(node).Keyspaces.Tenant(id).Memory.Used(), 0) })
		}
	})
}
