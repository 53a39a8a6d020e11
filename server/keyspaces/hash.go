package keyspaces

import (
	"context"
	"crypto/sha256"

	"flotilla"
	"flotilla/raft/wire"
)

// Hash hashes the state of one replica of a keyspace, so that a backup can be compared with it. It
// prefers the local replica, and does not wake the keyspace.
func (lc *Lifecycle) Hash(ctx context.Context, name string) (flotilla.StateHash, error) {
	id, err := lc.admin.FindKeyspace(ctx, name)
	if err != nil {
		return flotilla.StateHash{}, err
	}
	return lc.HashGroup(ctx, id)
}

// HashGroup is like Hash, but takes the keyspace's group, and so needs no leader of group 0.
func (lc *Lifecycle) HashGroup(ctx context.Context, id flotilla.GroupID) (flotilla.StateHash, error) {
	return callReplica(ctx, lc.host, id, hashService, id)
}

func (lc *Lifecycle) serveHash(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (flotilla.StateHash, error) {
	machine, _ := lc.node.servingMachine(id)
	if machine == nil {
		return flotilla.StateHash{}, &wire.Error{
			Code:   wire.CodeUnknownGroup,
			Group:  id,
			Detail: "no replica serves here",
		}
	}

	capture, err := machine.Capture()
	if err != nil {
		return flotilla.StateHash{}, &wire.Error{Code: wire.CodeStorage, Group: id, Cause: err}
	}
	defer capture.Close()

	sum := sha256.New()
	// Share.Writer keeps the work within the keyspace's share of the CPUs.
	if _, err := capture.WriteTo(lc.node.Tenant(id).Share.Writer(ctx, sum)); err != nil {
		return flotilla.StateHash{}, &wire.Error{Code: wire.CodeStorage, Group: id, Cause: err}
	}
	return flotilla.StateHash{Group: id, Index: capture.Index, Sum: [32]byte(sum.Sum(nil))}, nil
}
