package server

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"slices"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// changeAccess carries out an operation that changes who may come into a keyspace.
func (t *task) changeAccess(ctx context.Context, admin *flotilla.Admin) error {
	switch k := t.keyspace; k.Op {
	case protocol.KeyspaceTrust:
		authorities, err := x509.ParseCertificates(t.payload)
		if err != nil {
			return badRequest(err.Error())
		}
		return admin.TrustAuthorities(ctx, k.Name, authorities...)
	case protocol.KeyspaceDistrust:
		if len(t.payload)%sha256.Size != 0 {
			return badRequest("a fingerprint has 32 bytes")
		}
		var fingerprints [][sha256.Size]byte
		for f := range slices.Chunk(t.payload, sha256.Size) {
			fingerprints = append(fingerprints, [sha256.Size]byte(f))
		}
		return admin.DistrustAuthorities(ctx, k.Name, fingerprints...)
	default:
		return admin.SetKeyspaceOpen(ctx, k.Name, k.Op == protocol.KeyspaceOpen)
	}
}

func (t *task) readAccess(ctx context.Context, admin *flotilla.Admin) (protocol.Reply, *wire.Error) {
	access, err := admin.KeyspaceAccess(ctx, t.keyspace.Name)
	if err != nil {
		return keyspaceReply(protocol.Reply{}, err, queryError)
	}
	reply := protocol.Reply{Kind: protocol.ReplyAccess, Open: access.Open, Suspended: access.Suspended}
	for _, a := range access.Authorities {
		reply.Value = append(reply.Value, a...)
	}
	return reply, nil
}
