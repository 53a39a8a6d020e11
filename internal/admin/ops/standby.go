package ops

import (
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

// These are the administrative commands for a standby (see package server/link/standby). An
// operator sets it up with a declaration (catalog.Standby), which names the source and the
// keyspaces to copy (server/link/DESIGN.md#standby-clusters).
//
// Each command has the types of its request and reply, and an Op that says who may call it and how.
// The method Part of package server/link/standby binds the handlers.
var (
	// ShowStandby compares the cluster with its declared source, and replies with what is left
	// to do.
	ShowStandby = NewCommand[StandbyRequest, StandbyPlan](Op{
		Name:   "standby show",
		Action: "compare the standby with its source",
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	// PlanStandby is like ShowStandby, for a declaration that is not stored yet. It makes a node
	// present credentials to an address of the caller's choice, so only administrators may call it.
	PlanStandby = NewCommand[catalog.Standby, StandbyPlan](Op{
		Name:   "standby declare --dry-run",
		Action: "check the standby",
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	// SetStandby stores a declaration. The zero value removes the stored one.
	SetStandby = NewCommand[catalog.Standby, None](Op{
		Name:   "standby declare",
		Action: "declare the standby",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
	}).withSubject(standbyText)
	// SetIssuers sets the other clusters whose certificates a keyspace accepts
	// (catalog.Access.Issuers). A restore uses it to bring that setting back.
	SetIssuers = NewCommand[IssuersRequest, None](Op{
		Name:   "keyspace issuers",
		Action: "trust other clusters in keyspace",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
	})
)

// StandbyRequest asks for a comparison with the source, which is read at that moment.
//
// With Cached, the source is not contacted, so a lost source causes no wait. The reply is then the
// last successful comparison by the leader of group 0. If there was none, the reply has only the
// declaration and a problem.
type StandbyRequest struct{ Cached bool }

// IssuersRequest has the arguments of steward.Admin.SetIssuers.
type IssuersRequest struct {
	Keyspace string           `max:"text"`
	Issuers  []catalog.Issuer `max:"replicas"`
}

// StandbyPlan says what a cluster still has to do to match a declaration.
type StandbyPlan struct {
	// Declared is the declaration as it would be stored. Its HistoryHash identifies the source's
	// present history, as in Site. It is zero if there is no declaration.
	Declared catalog.Standby
	// Failure says why the source cannot be read. If it is set, only Adopts and Fences follow.
	Failure string
	// These four lists name the keyspaces that the declaration covers:
	//   - Copy: there is no complete copy here yet.
	//   - Update: there is a copy, but its quota, settings or access differ from the source's.
	//   - Current: there is a copy, and it matches.
	//   - Primary: the keyspace takes its writes here.
	Copy, Update, Current, Primary []string
	// Orphans lists the copies of keyspaces that the source says it has deleted. Conflicts lists
	// the keyspaces that cannot be copied until an operator acts, for example because a keyspace of
	// that name has its own data here.
	Orphans, Conflicts []string
	// Problems describe what keeps the cluster from matching the declaration. Warnings describe
	// what clients would notice after a failover.
	Problems, Warnings []string
	// Adopts lists the keyspaces that came with a restore of the cluster, and that the declaration
	// lets fence their originals again. It includes those of which that cannot be told yet.
	Adopts []string `record:",optional"`
	// Fences lists the keyspaces that have taken over already, and that the declaration makes fence
	// their originals at once: it adopts their links, or gives them other addresses.
	Fences []string `record:",optional"`
}

// SiteMethod is the gRPC method of the etcd port with which a standby reads its source's Site. The
// request is the Digest that the standby already has, if any.
const SiteMethod = "/flotilla.Site/Describe"

// OrphansMethod is the gRPC method of the etcd port with which a standby tells its source which
// deleted tenants it has no data of. The reply has those that were recorded for it until then. Both
// are Orphans.
const OrphansMethod = "/flotilla.Site/SettleOrphans"

// Orphans are the lineages of tenants that a source has deleted, and that the standby with this
// HistoryHash has copied.
type Orphans struct {
	HistoryHash uint64
	Tenants     []uint64 `max:"followed"`
}

// Encode returns a request or a reply of OrphansMethod.
func (o Orphans) Encode() []byte { return siteCodec.Marshal(&o) }

// DecodeOrphans reads what Orphans.Encode returns.
func DecodeOrphans(encoded []byte) (o Orphans, _ error) {
	err := siteCodec.Unmarshal(encoded, &o)
	return o, err
}

// Site is the description of a cluster that its standby reads. It is made from one state of the
// cluster's catalog.
type Site struct {
	// Digest is a hash of the other fields, except for the sizes of keyspaces. If the request has
	// the same digest, nothing has changed, and no other field is set.
	Digest  []byte
	Cluster wire.ClusterID
	// HistoryHash identifies the cluster's present history, which changes when it is rebuilt or
	// restored (catalog.View.HistoryHash).
	HistoryHash uint64
	// Description has the settings and all keyspaces, sorted by name. Tenants has more about each
	// of those, in the same order.
	Description Description
	Tenants     []Tenant
	// Issuers lists the cluster's own CAs. Revocations lists its revoked certificates. Bindings
	// says to which keyspace the clients of each trusted CA are routed by default.
	Issuers     []catalog.Issuer
	Revocations []catalog.Revocation
	Bindings    []certauth.Bound
	// Former are the names of deleted keyspaces.
	Former []string
	// Nodes is the number of nodes that can hold replicas, and Zones lists their zones.
	Nodes uint64
	Zones []string
	Port  Port
	// RevokedNames has further revocations, each of all certificates of one keyspace, in the
	// catalog's packed form.
	RevokedNames catalog.RevokedNames `binary:"page" record:",optional"`
}

// AllRevocations returns Revocations and RevokedNames.
func (s *Site) AllRevocations() []catalog.Revocation {
	return slices.AppendSeq(slices.Clip(s.Revocations), s.RevokedNames.All())
}

// Tenant is what the replicas of a keyspace report about it from memory. It may be slightly out
// of date.
type Tenant struct {
	// ID identifies the keyspace across restores (catalog.Group.TenantID).
	ID uint64
	// Known is false if no replica has answered.
	Known bool
	// Link is the encoded linkwire.Link, which says whether the keyspace itself follows a source.
	Link []byte
	// Fenced says that another keyspace has taken over from this one, and has stopped its writes
	// with the alarm CORRUPT. Empty says that nothing was ever written to the keyspace.
	Fenced, Empty bool
}

// Port describes the etcd port of the node that has made a Site.
type Port struct {
	// Serves says that the node has an etcd port, TLS that the port uses TLS, and Passwords that it
	// admits clients without a certificate.
	Serves, TLS, Passwords bool
	// Chain is the server certificate that clients are shown, with its intermediates, in DER. Names
	// are all host names that it covers.
	Chain [][]byte
	Names []string
	// OwnCertificates are the keyspaces that have a server certificate of their own.
	OwnCertificates []string
	// RequestBytes and TxnOps are the limits on one request, or 0 if they are not known.
	RequestBytes int64 `record:",optional"`
	TxnOps       int64 `record:",optional"`
}

// siteCodec skips fields that it does not know, so that clusters of different versions can follow
// each other.
var siteCodec = record.Codec{Limits: limits, SkipUnknown: true}

// Encode returns the reply of SiteMethod.
func (s *Site) Encode() []byte { return siteCodec.Marshal(s) }

// DecodeSite reads what Site.Encode returns.
func DecodeSite(encoded []byte) (*Site, error) {
	s := new(Site)
	if err := siteCodec.Unmarshal(encoded, s); err != nil {
		return nil, err
	} else if len(s.Tenants) != len(s.Description.Keyspaces) {
		return nil, wire.ErrInvalid
	}
	return s, nil
}
