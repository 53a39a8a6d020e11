package ops

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/internal/tenant/certauth"
	"flotilla/raft/wire"
)

// The commands about a standby: a cluster that keeps copies of the keyspaces of another cluster,
// its source. A declaration (catalog.Standby) names the source and the keyspaces (ADR 0048).
var (
	// ShowStandby compares the cluster with its declared source.
	ShowStandby = NewCommand[StandbyRequest, StandbyPlan](Op{
		Name:   "standby show",
		Action: "compare the standby with its source",
		Level:  level.Base,
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	}).inPart(partRow[StandbyRequest, StandbyPlan]{part: standbyPart})
	// PlanStandby is ShowStandby for a declaration that is not stored yet. It makes a node present
	// credentials to an address of the caller's choice, so it needs all rights.
	PlanStandby = NewCommand[catalog.Standby, StandbyPlan](Op{
		Name:   "standby declare --dry-run",
		Action: "check the standby",
		Level:  level.Version05,
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	}).inPart(partRow[catalog.Standby, StandbyPlan]{part: standbyPart})
	// SetStandby stores a declaration. The zero value takes it away.
	SetStandby = NewCommand[catalog.Standby, None](Op{
		Name:   "standby declare",
		Action: "declare the standby",
		Level:  level.Version05,
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
	}).inPart(partRow[catalog.Standby, None]{part: standbyPart, subject: standbyText})
	// SetIssuers gives a restored keyspace its catalog.Access.Issuers back.
	SetIssuers = NewCommand[IssuersRequest, None](Op{
		Name:   "keyspace issuers",
		Action: "trust other clusters in keyspace",
		Level:  level.Version05,
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
	})
)

// Standbys is the part of a node that carries out these commands. *standby.Keeper implements it.
// The methods block, and are called concurrently.
//
// No method can be added, because Standbys is the type of a field of the released server.Config.
// The handler of a new command takes a *standby.Keeper instead.
type Standbys interface {
	Show(context.Context, StandbyRequest) (StandbyPlan, error)
	Plan(context.Context, catalog.Standby) (StandbyPlan, error)
	Declare(context.Context, catalog.Standby) (None, error)
}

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
	// Declared is the declaration as it would be stored, with the present Life of the source. It is
	// zero if there is none.
	Declared catalog.Standby
	// Failure says why the source cannot be read. All below is empty then.
	Failure string
	// These four lists name the keyspaces that the declaration covers:
	//   - Copy: there is no complete copy here yet.
	//   - Update: there is a copy, but its quota, settings or access differ from the source's.
	//   - Current: there is a copy, and it matches.
	//   - Primary: the keyspace takes its writes here.
	Copy, Update, Current, Primary []string
	// Orphans are copies of keyspaces that the source says it has deleted. Conflicts will get no
	// copy unless an operator acts.
	Orphans, Conflicts []string
	// Problems say what keeps the declaration from becoming true. Warnings say what clients would
	// notice after a failover.
	Problems, Warnings []string
}

// SiteMethod is the gRPC method of the etcd port with which a standby reads its source's Site. The
// request is the Digest that the standby already has, if any.
const SiteMethod = "/flotilla.Site/Describe"

// Site is all that a standby needs to know of a cluster, from one state of its catalog.
type Site struct {
	// Digest is a hash of the other fields, except for the sizes of keyspaces. If the caller has it
	// already, nothing else is set.
	Digest  []byte
	Cluster wire.ClusterID
	// Life identifies the cluster's present history, which changes when it is rebuilt or restored
	// (catalog.View.Life).
	Life uint64
	// Description has the settings and all keyspaces, sorted by name. Tenants has more about each
	// of those, in the same order.
	Description Description
	Tenants     []Tenant
	// Issuers are the cluster's own CAs.
	Issuers     []catalog.Issuer
	Revocations []catalog.Revocation
	Bindings    []certauth.Bound
	// Former are the names of deleted keyspaces.
	Former []string
	// Nodes counts the nodes that take replicas, and Zones are their zones.
	Nodes uint64
	Zones []string
	Port  Port
	// RevokedNames are the further revocations, as the catalog packs them.
	RevokedNames catalog.RevokedNames `binary:"page" record:",optional"`
}

// AllRevocations returns Revocations and RevokedNames.
func (s *Site) AllRevocations() []catalog.Revocation {
	return slices.AppendSeq(slices.Clip(s.Revocations), s.RevokedNames.All())
}

// Tenant is what the replicas of a keyspace report about it from memory. It may be slightly out
// of date.
type Tenant struct {
	// ID is catalog.Group.TenantID.
	ID uint64
	// Known is false if no replica has answered.
	Known bool
	// Link is an encoded linkwire.Link.
	Link []byte
	// Fenced says that the keyspace has the alarm CORRUPT of a switch, and Empty that nothing was
	// ever written to it.
	Fenced, Empty bool
}

// Port describes the etcd port of the node that has made a Site.
type Port struct {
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

// siteCodec lets clusters of different versions follow each other.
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
