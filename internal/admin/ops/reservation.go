package ops

import (
	"flotilla/catalog"
)

// ReuseName lifts the reservation of a name (catalog/DESIGN.md#reserved-names). It works before an
// upgrade is finalized, because the nodes refuse reserved names from the moment that they are
// upgraded.
var ReuseName = NewCommand[ReuseRequest, Reused](Op{
	Name:   "keyspace reuse",
	Action: "reuse the name",
	Rights: Admins,
	Retry:  Once,
	Audit:  LogChange,
})

// ReuseRequest is the request of ReuseName.
type ReuseRequest struct {
	Keyspace         string `max:"text"`
	KeepCertificates bool
}

// Reused is the result of ReuseName.
type Reused struct {
	// IsUnknown says that the cluster had no trace of the name, and has revoked nothing.
	IsUnknown bool `record:",optional"`
}

// CheckName fails as a restore would that gives a free name to data of this provenance. A restore
// asks before it changes anything.
var CheckName = NewCommand[NameRequest, None](Op{
	Name:   "keyspace restore --check-name",
	Action: "restore keyspace",
	Rights: Admins,
	Retry:  Read,
	Audit:  Quiet,
})

// NameRequest is the request of CheckName.
type NameRequest struct {
	Keyspace   string `max:"text"`
	Provenance catalog.Provenance
}
