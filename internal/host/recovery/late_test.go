package recovery_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// keepsElections remembers the last order for an election of each service.
type keepsElections struct {
	*flotilla.Host
	orders map[string][]byte
}

func (n keepsElections) Call(ctx context.Context, to wire.NodeID, service string, request []byte) ([]byte, error) {
	if !strings.Contains(service, ".lead") {
		return n.Host.Call(ctx, to, service, request)
	}
	n.orders[service] = request
	return n.Host.Call(ctx, to, service, request)
}

// The only survivor gets two new peers, which commit a write while it is cut off. Then the orders
// of its recovery arrive again.
func TestLateOrderElectsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, 5*time.Minute)
		c := clustertest.Start(t, 3, flotilla.Config{
			Groups: 1, Heartbeat: 200 * time.Millisecond, ElectionTimeout: time.Second,
			NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
		})
		c.Leader(1)
		c.Kill(2)
		c.Kill(3)
		at := keepsElections{c.Node(1), map[string][]byte{}}
		eventually(t, "group 0 is recovered", func() bool {
			_, err := recovery.Run(ctx, at, ops.LostNodes{Nodes: nodes{2, 3}})
			return err == nil
		})
		groups := groupsAt(at.Host)
		groups.At = at
		err := recoverInPlace(ctx, groups, 1)
		check(t, err)

		a, b := c.Join(), c.Join()
		eventually(t, "both groups have three voters", func() bool {
			meta, _ := at.View().FindGroup(0)
			data, _ := at.View().FindGroup(1)
			hasThree := len(meta.Members.Voters) == 3 && len(data.Members.Voters) == 3
			return hasThree && meta.Settled() && data.Settled()
		})
		c.Partition(1)
		time.Sleep(5 * time.Second)
		put := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: []byte("k")})
		_, err = c.Node(a).Group(1).ProposeWait(ctx, put)
		check(t, err)

		if len(at.orders) != 2 {
			t.Fatalf("the orders are %v", at.orders)
		}
		for service, order := range at.orders {
			_, err := at.Host.Call(ctx, 1, service, order)
			check(t, err)
		}
		time.Sleep(2 * time.Second)
		for group := range flotilla.GroupID(2) {
			if r, _ := at.Replica(group); r.Leader == 1 {
				t.Errorf("node 1 leads group %d alone", group)
			}
		}

		c.Heal()
		for _, id := range (nodes{1, a, b}) {
			eventually(t, "each node has the write", func() bool {
				answer, _ := c.Node(id).Group(1).QueryStale(ctx, kv.AppendGet(nil, []byte("k")))
				_, found, _ := kv.DecodeValue(answer)
				return found
			})
		}
	})
}
