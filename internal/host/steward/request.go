package steward

import (
	"flotilla/catalog"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

// A node that joins a cluster (the joiner) sends its requests to a member. This file encodes those
// requests and their replies. There are three requests:
//   - certify gets a certificate for a node that has only a join token.
//   - admit makes a node a member, and returns the catalog that it begins with.
//   - replace admits a new disk for a member whose old disk is only partly readable.
//
// A request is encoded as an array: joinVersion, the kind of the request, and then the fields of
// its struct. A reply is encoded likewise, but without a kind. To add a field, add a new kind or
// version.
const joinVersion = 1

// The kinds of requests. They are sent between nodes of different releases, so their values
// never change.
const (
	kindAdmit   = 1
	kindCertify = 2
	kindReplace = 3
	// kindAdmitWithKeyspaces is kindAdmit from a node whose program can host keyspaces.
	kindAdmitWithKeyspaces = 4
)

var codec = record.Codec{Limits: record.Limits{"text": maxText}}

// admitRequest asks that a node with a certificate be admitted to the cluster. Generation
// identifies the node's data directory, and Version is the release of its program.
type admitRequest struct {
	Node          wire.NodeID
	Generation    wire.Generation
	Addr, Version string `max:"text"`
	// Keyspaces says that the node can host keyspaces. It is not encoded as a field. It selects
	// kindAdmitWithKeyspaces instead.
	Keyspaces bool `record:"-"`
}

// replaceRequest asks that a node's new data directory, identified by Generation, replace its old
// one, which is only partly readable. The reply comes as soon as the new one is admitted.
type replaceRequest admitRequest

// certifyRequest asks for a certificate for Node. Secret comes from a join token, and CSR is the
// certificate signing request.
type certifyRequest struct {
	Node   wire.NodeID
	Secret []byte
	CSR    []byte // DER
}

// admitReply is the reply to admitRequest. It has all that the new node needs to start: the
// cluster's id and name, its first copy of the catalog (View), and the position at which its log of
// group 0 begins (Base).
type admitReply struct {
	ClusterID wire.ClusterID
	Cluster   string `max:"text"`
	Base
	// Shared is View in encoded form. It is set only while the reply is being encoded or decoded.
	Shared []byte
	View   catalog.View `record:"-"`
}

// certifyReply is the reply to certifyRequest. It has the node's certificate and that of the
// cluster's CA, both as PEM.
type certifyReply struct{ Certificate, Authority []byte }

// replaceReply is the reply to replaceRequest: the address under which the node is registered.
type replaceReply struct {
	Addr string `max:"text"`
}

func (q *admitRequest) append(dst []byte) []byte {
	if q.Keyspaces {
		return codec.Append(dst, q, joinVersion, kindAdmitWithKeyspaces)
	}
	return codec.Append(dst, q, joinVersion, kindAdmit)
}

func (q *replaceRequest) append(dst []byte) []byte {
	return codec.Append(dst, q, joinVersion, kindReplace)
}

func (q *certifyRequest) append(dst []byte) []byte {
	return codec.Append(dst, q, joinVersion, kindCertify)
}

// readRequest decodes an *admitRequest, a *replaceRequest or a *certifyRequest.
func readRequest(b []byte) (q any, err error) {
	r := wire.NewReader(b)
	fields := r.ArrayLen(maxText)
	version := r.Uint()
	kind := r.Uint()
	switch kind {
	case kindAdmit:
		q = &admitRequest{}
	case kindAdmitWithKeyspaces:
		q = &admitRequest{Keyspaces: true}
	case kindReplace:
		q = &replaceRequest{}
	case kindCertify:
		q = &certifyRequest{}
	}
	if q == nil || version != joinVersion {
		r.Fail("join request", wire.ErrInvalid)
		return nil, r.Err()
	}
	// The first two fields, the version and the kind, have been read.
	codec.ReadFields(r, q, fields-2)
	return q, r.Done()
}

func (a admitReply) append(dst []byte) []byte {
	a.Shared = a.View.AppendShared(nil)
	return codec.Append(dst, &a, joinVersion)
}

func readAdmitReply(b []byte) (*admitReply, error) {
	var a admitReply
	err := codec.Unmarshal(b, &a, joinVersion)
	if err == nil {
		a.View, err = catalog.ReadShared(a.Shared)
	}
	a.Shared = nil
	return &a, err
}
