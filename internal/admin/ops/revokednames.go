package ops

import (
	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// ListRevokedNames returns a part of catalog.Access.RevokedNames. A client needs it if the reply of
// Revocations is full.
var ListRevokedNames = NewCommand[RevokedNamesRequest, RevokedNames](Op{
	Name:   "cert revoked names",
	Action: "list revocations",
	Level:  level.Base,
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
	// Pages has the names, and may begin with some that sort before After. More says that further
	// names follow.
	Pages catalog.RevokedNames `binary:"page"`
	More  bool
	// Now is the node's time in Unix seconds, by which some of the revocations may have expired.
	Now uint64
}
