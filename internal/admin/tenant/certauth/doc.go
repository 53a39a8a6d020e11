// Package certauth decides what a client's certificate grants: which keyspace it reaches, and
// whether it is still valid.
//
// A client that names no keyspace stays with the keyspace that it has always reached
// (server/etcd/DESIGN.md#routing-of-clients). A certificate from a tenant's CA does not say which
// keyspace it is for, and several keyspaces may trust the same CA. So each trusted CA is bound to
// one keyspace name, its home, to which its clients go if they name none. The binding stays when
// other keyspaces trust the CA too, and when the home is deleted or stops trusting the CA.
//
// The bindings are stored in the catalog, but this package does not write there. It only reads
// views of the catalog, and returns the changes to make. The steward proposes those changes to
// group 0, and the server of etcd's API routes clients by the resulting catalog.
//
// Every port of a node asks here whether a client that was let in may still be served: whether its
// certificate has been revoked or has expired, and whether the node knows enough to decide
// (catalog/DESIGN.md#revocations).
//
// # Files
//
//	binding.go        what a binding is, and which one counts if a certificate has several CAs
//	stored.go         how bindings and the names of deleted keyspaces are kept in the catalog
//	plan.go           the changes that go with a change of trust, and the warnings before it
//	sharing.go        which trust needs an operator to choose where a CA's clients go
//	choice.go         how that choice is stored, and whose clients it moves
//	longchain.go      what a restore does about two CAs that may share a chain through a third
//	inuse.go          the record of a keyspace that is deleted while a Keyspace resource uses it
//	lifted_level9.go  the record of a name that may be used again, below upgrade level 10
//	difference.go     how two states of access differ, and which changes restrict or widen it
//	mirror.go         the revocations and bindings that a standby copies from its source
//	reuse.go          whether a name has been used, and how to use it again
//	revocation.go     revoked and expired certificates
//	contact.go        how long a node serves on a catalog that may lack a revocation
package certauth
