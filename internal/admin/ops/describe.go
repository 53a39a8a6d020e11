package ops

import (
	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Describe is the read behind `flotilla apply`. It returns the current settings and keyspaces, and
// checks whether the declared values would be accepted, without setting them (ADR 0037).
var Describe = NewCommand[Declaration, Description](Op{
	Name:   "apply --dry-run",
	Action: "read settings and keyspaces",
	Level:  level.Base,
	Rights: DataReaders,
	Retry:  Read,
	Audit:  Quiet,
})

// Declaration names the keyspaces to describe, with the values to try.
type Declaration struct {
	Settings  []Setting          `max:"nodes"`
	Keyspaces []DeclaredKeyspace `max:"groups"`
	// All asks instead for the keyspaces whose names sort after After.
	All   bool
	After string `max:"text"`
}

// Setting is a setting of the cluster or of a keyspace.
type Setting struct {
	Name, Value string `cut:"text"`
}

// DeclaredKeyspace is a keyspace that need not exist.
type DeclaredKeyspace struct {
	Name     string      `max:"text"`
	Settings []Setting   `max:"nodes"`
	Trust    []TrustedCA `max:"replicas"`
}

// TrustedCA is a certificate in DER. Home says that its clients are routed to this keyspace if they
// name none.
type TrustedCA struct {
	DER  []byte
	Home bool
}

// Description answers a Declaration.
type Description struct {
	Level    level.Level
	Settings []Setting
	Trials   []Trial
	// Keyspaces are in the order of the request. More says that the rest did not fit.
	Keyspaces []DescribedKeyspace
	More      bool
	// FreeGroups is how many more groups fit the cluster, and is set only if a declared keyspace is
	// missing. FreeTrustBytes is the room left for trusted CAs, and is set only if a declared CA is
	// missing.
	FreeGroups, FreeTrustBytes uint64
	// Standby is the cluster's declaration. StandbyMissing says that a restore has dropped one.
	Standby        catalog.Standby `record:",optional"`
	StandbyMissing bool            `record:",optional"`
}

// Trial is the result of checking a declared value that differs from the current one. Trials are
// listed in an order in which the changes would succeed.
type Trial struct {
	// Setting has the value as the cluster would show it.
	Setting
	Refusal string `cut:"text"`
	// Early says that a keyspace's value does not depend on the declared settings of the cluster,
	// so it can be set before them.
	Early bool
}

// DescribedKeyspace is the state of a keyspace. If it does not exist, Group is 0 and the settings
// are the defaults.
type DescribedKeyspace struct {
	Name  string `max:"text"`
	Group wire.GroupID
	// Quota is 0 if no replica has answered.
	Quota, Size     int64
	Settings        []Setting
	Trust           []TrustedCA
	Open, Suspended bool
	Trials          []Trial
	// NameRefusal says why the keyspace cannot be created, and TrustRefusal why a declared CA
	// cannot be trusted.
	NameRefusal, TrustRefusal string `cut:"text"`
	// Warnings say whose rights change as a side effect.
	Warnings []string
	Issuers  []catalog.Issuer `record:",optional"`
	// TrustMissing says that a restore has brought the data back, and not yet the trust.
	TrustMissing bool `record:",optional"`
	// Deleted says that the keyspace does not exist, and that this cluster remembers deleting it.
	Deleted bool `record:",optional"`
}

// Access returns who may access the keyspace.
func (k *DescribedKeyspace) Access() catalog.Access {
	return catalog.Access{
		Open:        k.Open,
		Suspended:   k.Suspended,
		Authorities: Authorities(k.Trust),
		Issuers:     k.Issuers,
	}
}

// Authorities returns the CAs of trust as the catalog has them, in the same order.
func Authorities(trust []TrustedCA) (all []catalog.Authority) {
	for _, ca := range trust {
		all = append(all, catalog.Authority(ca.DER))
	}
	return all
}
