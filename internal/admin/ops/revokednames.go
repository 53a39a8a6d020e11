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

// RevokedNamesRequest asks for the names after one, which is empty at first.
type RevokedNamesRequest struct {
	After string `max:"name"`
}

// RevokedNames is the result of ListRevokedNames.
type RevokedNames struct {
	// Pages may begin with earlier names. More says that others follow them.
	Pages catalog.RevokedNames `binary:"page"`
	More  bool
	// Now is the node's time in Unix seconds, by which some of the revocations may have expired.
	Now uint64
}
