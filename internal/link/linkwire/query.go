package linkwire

import (
	"slices"

	"flotilla/mvcc/mvccwire"
)

// The fields that AfterBarrier and Inspect add. etcd's requests have none of these numbers. They
// grant no rights: a client that writes one itself only gets an older answer.
const (
	barrierField = 1004
	inspectField = 1005
)

// MayWriteCommand is the number of the field that holds the client's command in a query made by
// MayWrite.
const MayWriteCommand = 1

// InfoQuery returns the query that is answered with the keyspace's Link.
func InfoQuery() []byte { return mvccwire.Request(mvccwire.OpLinkInfo, nil) }

// MayWrite returns the query that checks the form of a client's command and the rights of its
// caller, and runs nothing. command may also be a query about leases. The returned query is
// answered with the keyspace's Link.
func MayWrite(command []byte) []byte {
	return mvccwire.AppendBytes([]byte{byte(mvccwire.OpMayWrite)}, MayWriteCommand, command)
}

// AfterBarrier makes a query linearizable at a keyspace that follows a source, and so may lag
// behind it. revision, the barrier, must be one that the source has reported as its current
// revision after the client's request arrived. AfterBarrier returns a copy of the query, which the
// keyspace refuses with mvccwire.ErrBehindSource until it has reached that revision.
func AfterBarrier(query []byte, revision int64) []byte {
	return mvccwire.AppendInt(slices.Clip(query), barrierField, max(revision, 1))
}

// Inspect returns a copy of a query that is answered from the keyspace as it is, whatever the state
// of its link.
func Inspect(query []byte) []byte {
	return mvccwire.AppendBool(slices.Clip(query), inspectField, true)
}

// ReadBarrier returns the revision that AfterBarrier has added to a message, or 0, and whether
// Inspect has marked the message.
func ReadBarrier(message []byte) (revision int64, inspects bool) {
	for f := (mvccwire.Fields{Rest: message}); f.Next(); {
		if f.Number == barrierField {
			revision = f.Int
		}
		inspects = inspects || f.Number == inspectField
	}
	return revision, inspects
}
