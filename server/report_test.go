package server

import (
	"crypto/x509"
	"math/big"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

func TestOnlyAReplicaThatFetchesStateSaysSo(t *testing.T) {
	health := flotilla.Health{Borrowing: []wire.GroupID{7}, PeersBehind: []wire.GroupID{9}}
	for id, want := range map[wire.GroupID]string{
		7: protocol.ReasonBorrowing,
		8: multiraft.ErrNoState.Error(),
		9: protocol.ReasonPeersBehind,
	} {
		got := unhealthyReplicas(1, &flotilla.GroupStatus{ID: id, Err: multiraft.ErrNoState}, &health)
		if len(got) != 1 || got[0].State != protocol.ReplicaOutOfService || got[0].Reason != want {
			t.Errorf("group %d: %+v", id, got)
		}
	}
}

func TestANodeReportsItsRevokedCertificate(t *testing.T) {
	leaf := &x509.Certificate{SerialNumber: big.NewInt(1), RawTBSCertificate: []byte("own")}
	var v catalog.View
	v.Groups = []catalog.Group{{}}
	if got := revocationFindings(&v, leaf); len(got) > 0 {
		t.Errorf("without a revocation: %+v", got)
	}
	v.Groups[0].Access.Revoked = []catalog.Revocation{certauth.RevocationOf(leaf)}
	if got := revocationFindings(&v, leaf); len(got) != 1 || got[0].Code != "certificate_revoked" {
		t.Errorf("with one: %+v", got)
	}
}
