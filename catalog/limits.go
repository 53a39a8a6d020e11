package catalog

import (
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

// Limits of the catalog, which is the replicated state of group 0. A well-formed command that would
// exceed a limit is applied, but its result is a refusal. Encoded data that exceeds one fails
// to parse.
const (
	// maxText bounds names and addresses: a DNS name has 253 bytes at most, a port adds six.
	maxText = 512
	// maxVersion bounds the version of a node's program: Go's pseudo-versions have some 50
	// characters.
	maxVersion = 64
	// maxKind bounds the name that says which kind of state machine a group has.
	maxKind = 64
	// maxName bounds the name of a keyspace, which is a DNS label.
	maxName = 63
	// maxPlainName bounds the name of a named group. It has room for a prefix and three UUIDs.
	maxPlainName = 128
	// maxUsedID bounds View.Spent. It leaves ample room for further ids.
	maxUsedID = 1 << 62
	// maxTokens bounds the join tokens that are valid at one time. It is low because a person asks
	// for each token.
	maxTokens = 64
	// maxNodes bounds the table of nodes. A removed node stays in it forever as a tombstone, so the
	// limit is far above the 64 nodes that are tested.
	maxNodes = 4096
	// maxGroups bounds the table of groups, including the tombstones of deleted groups. 10,000
	// groups are tested.
	maxGroups = 1 << 14
	// maxImports bounds the imports of groups that are in progress at one time.
	maxImports = 256
	// maxShared bounds the encoded catalog that a joining node receives. It equals MaxState, so
	// that a node can join whatever size the catalog has. The transport's limit on the reply to a
	// join must be a little higher.
	maxShared = MaxState
	// MaxState bounds group 0's state in a snapshot, which is read into memory to be validated.
	// WriteState enforces it too, so that every snapshot can be restored. With every table at its
	// limit, the state takes under half of it.
	MaxState = 64 << 20
	// MaxAuthorities bounds the CAs that one keyspace trusts. It is ample for an old and a new
	// chain of CAs during a rotation.
	MaxAuthorities = 16
	// MaxAuthorityBytes bounds the certificate of one CA. A certificate with an RSA key of 4096
	// bits has 1.4 KiB.
	MaxAuthorityBytes = 8 << 10
	// MaxTrustBytes bounds the CAs of all keyspaces together, so that the state stays within
	// maxShared.
	MaxTrustBytes = 4 << 20
	// MaxRevocations bounds Access.Revoked, so that it fits one reply to a client, and the state
	// stays within maxShared.
	MaxRevocations = 10_000
	// MaxRevocationNote bounds Revocation.Note. maxRevocationName bounds Revocation.Name, and is
	// the length of a SHA-256 in hexadecimal.
	MaxRevocationNote = 48
	maxRevocationName = 64
	// Access.RevokedNames lists the keyspaces whose certificates are revoked. Once it has
	// maxRevokedNamesBytes, a keyspace can no longer be deleted together with such a revocation.
	// That size holds 50,000 names of the greatest length, or ten times as many short names that
	// differ only in a number. Revocations in emergencies and restores may use another
	// revokedNamesReserve bytes.
	maxRevokedNamesBytes = 4 << 20
	revokedNamesReserve  = 1 << 20
	// Access.RevokedNames is stored in pages. namesPerPage bounds the entries of a page, and so how
	// much a lookup reads and a change writes. maxPageBytes is enough for that many entries of the
	// largest size.
	namesPerPage = 128
	maxPageBytes = 32 << 10
	// maxReservationBytes bounds Access.Reservations. That size holds 50,000 names of the greatest
	// length, or three times as many short ones.
	maxReservationBytes = 5 << 20
	// MaxCopySources bounds Group.CopyOf.
	MaxCopySources = 64
	// MaxFollowers bounds Group.Followers, and MaxFollowed their tenants together. They keep the
	// list below 300 KB, since each change writes all of it.
	MaxFollowers = 64
	MaxFollowed  = 30_000
	// revocationMargin is how many seconds a revocation is kept after its certificate has expired.
	// A node whose clock is behind would still accept that certificate.
	revocationMargin = 24 * 60 * 60
	// maxFormerNames bounds the names of deleted keyspaces that are remembered. It cannot be large,
	// because each deletion writes the whole list again.
	maxFormerNames = 4096
	// maxMissing bounds Group.Missing, the list of settings that restores have not brought back.
	// maxMissingValue bounds the Value of each element. Together they keep the list below 3 MiB.
	maxMissing      = 4096
	maxMissingValue = maxText
	// maxURLs and maxPatterns bound the lists in a Standby, which declares that this cluster keeps
	// copies of another's keyspaces.
	maxURLs     = 16
	maxPatterns = 64
	// MaxLeaderZones bounds the zones that may be preferred for a group's leader
	// (GroupSettings.LeaderZones).
	MaxLeaderZones = 4
	// MaxRecipients bounds the public keys to which the backup is encrypted (Backup.Recipients),
	// and maxRecipient the length of each. A post-quantum key has 2,000 characters.
	MaxRecipients = 8
	maxRecipient  = 4 << 10
	// maxAssignments bounds the ranges of shards in one AssignShards. It allows one range for
	// each shard.
	maxAssignments = 1024

	// When group 0 is recovered from a lost quorum, the lost nodes may have advanced the catalog's
	// counters further than any survivor knows. So that no value is used twice, the recovery adds
	// these amounts to the epoch, the next group id, and the versions of the topology and the
	// routing.
	//
	// Two of the amounts must not be too large. A node whose epoch lags by epoch.MaxJump/2 is
	// ignored. And clients take a much larger jump of the routing's version as the sign of a
	// restored cluster.
	recoveryEpochJump    = 10_000
	recoveryGroupJump    = 1_000_000
	recoveryTopologyJump = 100_000
	recoveryRoutingJump  = 10_000

	// reserveBytes is the free disk space below which changes are refused with wire.ErrNoSpace,
	// because running out of space during a commit would halt the catalog. It is less than the
	// reserve of the Raft log (64 MiB), so entries that the log has accepted can still be applied.
	reserveBytes = 16 << 20
	// copiesPerCommit is the factor by which the bytes that bbolt writes in one commit may exceed
	// the size of the records, including the rounding to pages.
	copiesPerCommit = 2

	// maxFileBytes is the size above which a file is refused instead of being mapped into memory.
	// It is several times the largest legal state.
	maxFileBytes = 1 << 30

	// defaultLockTimeout is how long Open waits for another process to let go of the file.
	defaultLockTimeout = 2 * time.Second
)

// codec encodes the commands and the state by reflection. Their structs define the format, so the
// fields must keep their order. A struct tag such as max:"text" applies the limit of that name to
// a field.
var codec = record.Codec{Limits: record.Limits{
	"text":        maxText,
	"version":     maxVersion,
	"kind":        maxKind,
	"name":        maxName,
	"plain name":  maxPlainName,
	"spent":       maxUsedID,
	"nodes":       maxNodes,
	"members":     wire.MaxMembers,
	"shards":      wire.Shards,
	"claims":      maxAssignments,
	"authorities": MaxAuthorities,
	"authority":   MaxAuthorityBytes,
	"zones":       MaxLeaderZones,
	"zone":        maxName,
	"seconds":     Never,
	"recipients":  MaxRecipients,
	"recipient":   maxRecipient,
	"places":      MaxFormerBackups,
	"revocations": MaxRevocations,
	"revoked":     maxRevocationName,
	"note":        MaxRevocationNote,
	"former":      maxFormerNames,
	"page":        maxPageBytes,
	"copies":      MaxCopySources,
	"followers":   MaxFollowers,
	"followed":    MaxFollowed,
	"missing":     maxMissing,
	"hint":        maxMissingValue,
	"urls":        maxURLs,
	"patterns":    maxPatterns,
	"level":       uint64(level.Top), // this version cannot apply a command with a higher level
}}
