package keyspaces

import (
	"errors"
	"testing"

	"flotilla"
	"flotilla/internal/format/mvccwire"
)

func TestKeyspacesDoNotEvictEachOthersRejectedRequests(t *testing.T) {
	n := &Node{tenants: newTenants(1 << 30)}
	replica := func(g flotilla.GroupID) machine { return machine{node: n, group: g, tenant: n.Tenant(g)} }
	command := func(request uint64, key string) []byte {
		return mvccwire.ClaimMark{Request: request, Key: []byte(key)}.Append([]byte{byte(mvccwire.OpTxn)})
	}
	cancel := func(m machine, request uint64) {
		n.lockWrites.recordBatch(m, []flotilla.Command{{Data: command(request, "")}}, [][]byte{nil})
	}
	isRejected := func(m machine, request uint64) bool {
		return errors.Is(m.Vet(command(request, "k")), errLockRequestCancelled)
	}
	quiet, busy := replica(1), replica(2)
	cancel(quiet, 1)
	for i := range uint64(maxRejected + 1) {
		cancel(busy, 100+i)
	}

	if !isRejected(quiet, 1) {
		t.Error("another keyspace has evicted the request")
	}
	if isRejected(busy, 100) || !isRejected(busy, 101) || !isRejected(busy, 100+maxRejected) {
		t.Errorf("the busy keyspace does not keep just its last %d requests", maxRejected)
	}

	counted := busy.tenant.Memory.Used()
	n.lockWrites.forget(2)
	if left := busy.tenant.Memory.Used(); counted == 0 || left != 0 {
		t.Errorf("%d bytes were counted, and %d are left", counted, left)
	}
}
