package linkwire

import (
	"slices"

	"flotilla/internal/format/mvccwire"
)

// These are the numbers of the protobuf fields that AfterBarrier and Inspect append to a query.
// etcd's requests use neither number. A client could send these fields itself, but they grant no
// rights: it would only get an answer that may be out of date.
const (
	barrierField = 1004
	inspectField = 1005
)

// MayWriteCommand is the number of the field that holds the client's command in a query made by
// MayWrite.
const MayWriteCommand = 1

// InfoQuery returns the query that asks a keyspace for its Link.
func InfoQuery() []byte { return mvccwire.Request(mvccwire.OpLinkInfo, nil) }

// MayWrite returns a query that asks a keyspace whether a client's command is well formed, and
// whether its caller has the rights for it. The keyspace does not run the command, and answers with
// its Link. A query about leases can be checked in the same way, by passing it as command.
func MayWrite(command []byte) []byte {
	return mvccwire.AppendBytes([]byte{byte(mvccwire.OpMayWrite)}, MayWriteCommand, command)
}

// AfterBarrier returns a copy of query that the keyspace refuses with mvccwire.ErrBehindSource
// until it has reached the given revision, which is called the barrier.
//
// That makes a read linearizable at a keyspace that follows a source, and so may lag behind it. The
// caller must ask the source for its current revision after the client's request has arrived. If
// the source says 100, every write acknowledged before the request is at revision 100 or below, so
// the keyspace may answer once it has reached 100.
func AfterBarrier(query []byte, revision int64) []byte {
	return mvccwire.AppendInt(slices.Clip(query), barrierField, max(revision, 1))
}

// Inspect returns a copy of query with a mark that makes the keyspace answer from the data that it
// has now, even if the state of its link would make it refuse a client's read.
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
