// Package querykind tells a keyspace's long queries from its short ones. The node that admits a
// query and the replica that runs it both have separate limits for them.
package querykind

import (
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// IsScan reports whether a query, which may be malformed, may visit many keys or leases.
func IsScan(query []byte) bool {
	if len(query) == 0 {
		return false
	}
	switch mvccwire.Op(query[0]) {
	case mvccwire.OpRange:
		return hasRangeEnd(query[1:])
	case mvccwire.OpLeaseInfo:
		return asksForKeys(query[1:])
	case mvccwire.OpRangeChunk, mvccwire.OpTxn, mvccwire.OpLeases, mvccwire.OpHash, mvccwire.OpHashKV:
		return true
	}
	return false
}

// hasRangeEnd reports whether an encoded RangeRequest asks for a range of keys, and not for a
// single key.
func hasRangeEnd(request []byte) bool {
	var fields [etcdfield.RangeRequestRangeEnd + 1][]byte
	err := mvccwire.Decode(request, nil, fields[:])
	return err == nil && len(fields[etcdfield.RangeRequestRangeEnd]) > 0
}

// asksForKeys reports whether an encoded LeaseTimeToLiveRequest asks for the lease's keys.
func asksForKeys(request []byte) bool {
	var fields [etcdfield.LeaseTimeToLiveRequestKeys + 1]int64
	err := mvccwire.Decode(request, fields[:], nil)
	return err == nil && fields[etcdfield.LeaseTimeToLiveRequestKeys] != 0
}
