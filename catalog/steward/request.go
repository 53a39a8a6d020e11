package steward

import (
	"slices"

	"flotilla/catalog"
	"flotilla/catalog/internal/layout"
	"flotilla/raft/wire"
)

// joinVersion is the first value of every request and reply. To add a field, add a new kind or version.
const joinVersion = 1

// The kinds of requests of a joiner. Values never change.
const (
	kindAdmit   = 1
	kindCertify = 2
	kindReplace = 3
	// kindAdmitWithKeyspaces is sent only after errNeedsKeyspaces, because other members may not know it.
	kindAdmitWithKeyspaces = 4
)

// admit asks that a node with a certificate be taken into the cluster.
type admit struct {
	Node          wire.NodeID
	Generation    wire.Generation
	Addr, Version string
	// Keyspaces says that the node hosts keyspaces.
	Keyspaces bool
}

// replace asks that the disk with Generation replace a partly readable one. The reply comes as soon as the disk is admitted.
type replace admit

// certify asks for a certificate of Node by a token's secret.
type certify struct {
	Node   wire.NodeID
	Secret []byte
	CSR    []byte // DER
}

// admitted is the answer to admit: everything that the node begins with.
type admitted struct {
	ClusterID wire.ClusterID
	Cluster   string
	Base      Base
	View      catalog.View
}

// certified is the answer to certify, both PEM.
type certified struct{ Certificate, Authority []byte }

func (q *admit) append(dst []byte) []byte {
	if q.Keyspaces {
		return q.appendAs(dst, kindAdmitWithKeyspaces)
	}
	return q.appendAs(dst, kindAdmit)
}

func (q *replace) append(dst []byte) []byte { return (*admit)(q).appendAs(dst, kindReplace) }

func (q *admit) appendAs(dst []byte, kind uint64) []byte {
	dst = wire.AppendUint(wire.AppendUint(wire.AppendArray(dst, 6), joinVersion), kind)
	dst = wire.AppendUint(wire.AppendUint(dst, uint64(q.Node)), uint64(q.Generation))
	return wire.AppendString(wire.AppendString(dst, q.Addr), q.Version)
}

func (q *certify) append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(wire.AppendArray(dst, 5), joinVersion), kindCertify)
	dst = wire.AppendUint(dst, uint64(q.Node))
	return wire.AppendBytes(wire.AppendBytes(dst, q.Secret), q.CSR)
}

// readRequest reads an *admit, *replace or *certify. What it returns aliases b.
func readRequest(b []byte) (any, error) {
	r := wire.NewReader(b)
	fields, version, kind := r.ArrayLen(maxText), r.Uint(), r.Uint()
	node := func() wire.NodeID { return wire.NodeID(r.UintMax(uint64(wire.MaxNodeID))) }
	switch {
	case version == joinVersion && (kind == kindAdmit || kind == kindAdmitWithKeyspaces || kind == kindReplace) && fields == 6:
		q := &admit{Node: node(), Generation: wire.Generation(r.Uint()), Addr: r.String(maxText), Version: r.String(maxText)}
		q.Keyspaces = kind == kindAdmitWithKeyspaces
		if kind == kindReplace {
			return (*replace)(q), r.Done()
		}
		return q, r.Done()
	case version == joinVersion && kind == kindCertify && fields == 5:
		q := &certify{Node: node(), Secret: r.Bytes(), CSR: r.Bytes()}
		return q, r.Done()
	}
	r.Fail("join request", wire.ErrInvalid)
	return nil, r.Done()
}

// replyField is the encoding of a reply: joinVersion, then fields.
func replyField(fields ...layout.Field) layout.Field {
	version := uint64(joinVersion)
	first := layout.Number(&version).Checked("version of the reply", func() bool { return version == joinVersion })
	return layout.Array(slices.Insert(fields, 0, first)...)
}

// field is the encoding of a, with shared in place of its View.
func (a *admitted) field(shared *[]byte) layout.Field {
	return replyField(layout.Fixed("cluster id", a.ClusterID[:]), layout.Text(&a.Cluster, maxText),
		layout.Number(&a.Base.Index), layout.Number(&a.Base.Term), layout.Members(&a.Base.Members), layout.Bytes(shared))
}

func (a *admitted) append(dst []byte) []byte {
	return a.field(new(a.View.AppendShared(nil))).Append(dst)
}

func readAdmitted(b []byte) (*admitted, error) {
	var a admitted
	var shared []byte
	err := a.field(&shared).Parse(b)
	if err == nil {
		a.View, err = catalog.ReadShared(shared)
	}
	return &a, err
}

func (c *certified) field() layout.Field {
	return replyField(layout.Bytes(&c.Certificate), layout.Bytes(&c.Authority))
}
