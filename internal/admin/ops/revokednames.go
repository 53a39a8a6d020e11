package ops

import (
	"flotilla/catalog"
)

// ListRevokedNames is the operation that lists the revoked names (catalog.Access.RevokedNames), as
// many at a time as one reply holds. The catalog keeps them apart from the revocations of single
// certificates. A client needs this operation if the reply of the operation Revocations is full.
var ListRevokedNames = NewCommand[RevokedNamesRequest, RevokedNames](Op{
	Name:   "cert revoked names",
	Action: "list revocations",
	Rights: StatusReaders,
	Retry:  Read,
	Audit:  Quiet,
})

// RevokedNamesRequest asks for the names that sort after After, which is empty in the first
// request.
type RevokedNamesRequest struct {
	After string `max:"name"`
}

// RevokedNames is the result of ListRevokedNames.
type RevokedNames struct {
	// Pages has the revocations, sorted by name, in the encoded pages in which the catalog stores
	// them. The first page may begin with names that sort before the request's After. More says
	// that further names follow, for which the client must ask again.
	Pages catalog.RevokedNames `binary:"page"`
	More  bool
	// Now is the node's time in Unix seconds. Pages may include revocations that have expired by
	// that time.
	Now uint64
}
