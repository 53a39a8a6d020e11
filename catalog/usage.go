package catalog

import (
	"time"

	"flotilla/raft/wire"
)

// Fill says how much of a fixed limit is used.
type Fill struct{ Used, Limit int }

// Usage has the limits of the catalog that can be used up over time.
type Usage struct {
	// Revocations counts the entries of Access.Revoked, the list of revoked certificates.
	Revocations Fill
	// RevokedNames is the bytes of the list of keyspace names whose certificates are revoked. Used
	// may exceed Limit, because the limit stops only the deletion of tenants, not other
	// revocations.
	RevokedNames Fill
	// Groups counts the groups, the imports under way, and those records of deleted groups
	// (tombstones) that cannot be garbage-collected.
	Groups Fill
	// NodeIDs counts the nodes, including removed ones. GoneNodes counts the nodes that recoveries
	// have declared lost (Recovery.Gone).
	NodeIDs, GoneNodes Fill
	// Trust is the bytes of the CAs of all keyspaces.
	Trust Fill
	// Tokens counts the join tokens, and Missing the records of what restores have not
	// brought back.
	Tokens, Missing Fill
}

// Usage returns how much of each limit is used at the time now. It leaves out expired revocations
// and tokens, because the next change drops them.
func (s *View) Usage(now time.Time) Usage {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	seconds := uint64(max(now.Unix(), 0))
	u := Usage{
		Revocations:  Fill{Limit: MaxRevocations},
		RevokedNames: Fill{meta.Access.RevokedNames.withoutExpired(seconds).Bytes(), maxRevokedNamesBytes},
		Groups:       Fill{maxGroups - s.RoomForGroups(), maxGroups},
		NodeIDs:      Fill{len(s.Topology.Nodes), maxNodes},
		GoneNodes:    Fill{len(meta.Recovery.Gone), wire.MaxMembers},
		Trust:        Fill{s.trustBytes(), MaxTrustBytes},
		Tokens:       Fill{Limit: maxTokens},
		Missing:      Fill{len(meta.Missing), maxMissing},
	}
	for _, r := range meta.Access.Revoked {
		if !expired(r.Until, seconds) {
			u.Revocations.Used++
		}
	}

	for _, t := range s.Tokens {
		if t.Expires > now.Unix() {
			u.Tokens.Used++
		}
	}
	return u
}
