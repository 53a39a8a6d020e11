package ops

import (
	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Describe is the operation with which "flotilla apply" reads the cluster before it changes
// anything (client/declared/DESIGN.md#declared-keyspaces).
//
// The operator declares the wanted settings and keyspaces in a file. The command sends them to a
// node as a Declaration. The node answers with a Description, which has the current values. For
// each declared value that differs, it also has a Trial, which says whether the cluster would
// accept that value. Nothing is changed. So a client may repeat the call (Retry: Read), and a
// read-only certificate for the whole cluster suffices (Rights: DataReaders).
//
// The struct tags in this file control the encoding (see package record). The tags max and cut name
// a limit on a field's length: a reader refuses a longer field, and with cut a writer shortens it
// to fit. The name only selects a number, so max:"nodes" on a list of settings allows as many
// settings as a list of nodes may have nodes.
var Describe = NewCommand[Declaration, Description](Op{
	Name:   "apply --dry-run",
	Action: "read settings and keyspaces",
	Rights: DataReaders,
	Retry:  Read,
	Audit:  Quiet,
})

// Declaration is the request of Describe. It has the declared settings of the cluster, and the
// keyspaces to describe, each with its declared values.
type Declaration struct {
	Settings  []Setting          `max:"nodes"`
	Keyspaces []DeclaredKeyspace `max:"groups"`
	// If All is set, Keyspaces is not used. The request is then for the existing keyspaces whose
	// names sort after After, so that a caller can list all of them page by page.
	All   bool
	After string `max:"text"`
}

// Setting is the name and the value of one setting of the cluster or of a keyspace.
type Setting struct {
	Name, Value string `cut:"text"`
}

// DeclaredKeyspace has the declared settings of one keyspace, and the CAs that it is to trust. The
// keyspace need not exist yet.
type DeclaredKeyspace struct {
	Name     string      `max:"text"`
	Settings []Setting   `max:"nodes"`
	Trust    []TrustedCA `max:"replicas"`
}

// TrustedCA is a CA whose client certificates a keyspace accepts. DER is the CA's certificate. Home
// says that the CA's clients are routed to this keyspace if they name no keyspace.
type TrustedCA struct {
	DER  []byte
	Home bool
	// NoHome says that such clients are refused instead.
	NoHome bool `record:",optional"`
	// Chosen says, in a reply, that an operator has chosen where they go.
	Chosen bool `record:",optional"`
	// Alone and Warnings are set, in a reply, if the keyspace is declared to be the home, and is so
	// without a choice. Alone says that the choice would concern no other keyspace, and Warnings
	// whose clients it would move.
	Alone    bool     `record:",optional"`
	Warnings []string `record:",optional"`
}

// Meets reports whether the clients of ca go where declared wants them, if it says so at all.
func (ca TrustedCA) Meets(declared TrustedCA) bool {
	return (ca.Home || !declared.Home) && (ca.NoHome || !declared.NoHome)
}

// Description is the reply of Describe. Level is the cluster's upgrade level, Settings are its
// current settings, and Trials are the checks of its declared settings.
type Description struct {
	Level    level.Level
	Settings []Setting
	Trials   []Trial
	// Keyspaces describes the keyspaces in the order of the request. More says that further
	// keyspaces did not fit in this reply.
	Keyspaces []DescribedKeyspace
	More      bool
	// FreeGroups is how many more groups the cluster can have. It is set only if a declared
	// keyspace does not exist yet. FreeTrustBytes is how many more bytes of trusted CAs the cluster
	// can store. It is set only if a declared CA is not trusted yet.
	FreeGroups, FreeTrustBytes uint64
	// Standby says of which other cluster this one keeps copies, and is zero if there is none.
	// StandbyMissing says that the cluster was a standby, and that a restore has dropped that
	// setting.
	Standby        catalog.Standby `record:",optional"`
	StandbyMissing bool            `record:",optional"`
	// RequestBytes and TxnOps are the answering node's limits for a keyspace that has none of its
	// own. They are 0 if the node has no etcd port.
	RequestBytes int64 `record:",optional"`
	TxnOps       int64 `record:",optional"`
}

// Trial is the result of checking a declared value that differs from the current one. Trials are
// listed in an order in which the changes would succeed.
type Trial struct {
	// Setting has the declared value, in the form in which the cluster would show it.
	Setting
	// Refusal says why the cluster would refuse the value. It is empty if the value is acceptable.
	Refusal string `cut:"text"`
	// Early is for a setting of a keyspace. It says that the value does not depend on the declared
	// settings of the cluster, so it can be set before them.
	Early bool
	// Costs say what the change gives up, where only the nodes can tell.
	Costs []string `record:",optional"`
}

// DescribedKeyspace is the current state of a keyspace, with the checks of its declared values. If
// the keyspace does not exist, Group is 0 and the settings are the defaults.
//
// Open says that the keyspace admits callers without a certificate, as long as etcd's
// authentication is off in it. Suspended says that it admits no client at all.
type DescribedKeyspace struct {
	Name  string `max:"text"`
	Group wire.GroupID
	// Quota and Size are in bytes. Quota is 0 if no replica has answered.
	Quota, Size     int64
	Settings        []Setting
	Trust           []TrustedCA
	Open, Suspended bool
	Trials          []Trial
	// NameRefusal says why the keyspace cannot be created, and TrustRefusal why a declared CA
	// cannot be trusted.
	NameRefusal, TrustRefusal string `cut:"text"`
	// Warnings name the clients whose rights would change as a side effect of the declared values.
	Warnings []string
	// Issuers are the CAs of other flotilla clusters whose certificates for this keyspace's name
	// are accepted.
	Issuers []catalog.Issuer `record:",optional"`
	// TrustMissing says that a restore has brought back the keyspace's data, but not yet the list
	// of CAs that it trusted.
	TrustMissing bool `record:",optional"`
	// Deleted says that the keyspace does not exist, and that this cluster remembers deleting it.
	Deleted bool `record:",optional"`
	// Tenant is the keyspace's tenant id.
	Tenant uint64 `record:",optional"`
	// Lineage is the keyspace's catalog.Group.LineageID, and OwnAfter that of the name's
	// catalog.Reservation.
	Lineage, OwnAfter uint64 `record:",optional"`
	// Reserved says why a new keyspace gets the name only after `flotilla keyspace reuse`.
	Reserved string `cut:"text" record:",optional"`
	// Lifted says that `flotilla keyspace reuse` has freed the name for another tenant.
	Lifted bool `record:",optional"`
	// Unchosen lists the declared CAs that are new to the keyspace, and whose home no operator has
	// chosen.
	Unchosen []certauth.Unchosen `record:",optional"`
	// LastLineage identifies the tenant that had the name last, if no keyspace has it now. It is 0
	// if that is not known.
	LastLineage uint64 `record:",optional"`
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

// Authorities converts a list of trusted CAs to the catalog's type, and keeps their order.
func Authorities(trust []TrustedCA) (all []catalog.Authority) {
	for _, ca := range trust {
		all = append(all, catalog.Authority(ca.DER))
	}
	return all
}
