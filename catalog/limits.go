package catalog

import (
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

// Limits of the catalog. A well-formed command that exceeds one gets a refusal as its result. An
// encoding that exceeds one fails to parse.
const (
	// maxText bounds names and addresses: a DNS name has 253 bytes at most, a port adds six.
	maxText = 512
	// maxVersion bounds the version of a node's program: Go's pseudo-versions have some 50
	// characters.
	maxVersion = 64
	// maxKind bounds the name of a kind of state machines.
	maxKind = 64
	// maxName bounds the name of a keyspace, which is a DNS label.
	maxName = 63
	// maxUsedID bounds View.Spent, so that the ids after it are valid.
	maxUsedID = 1 << 62
	// maxTokens bounds the join tokens that are valid at one time. It is low because a person asks
	// for each token.
	maxTokens = 64
	// maxNodes bounds the topology, tombstones of removed nodes included: 64 nodes are tested, and
	// a tombstone stays forever.
	maxNodes = 4096
	// maxGroups bounds the group table, tombstones of deleted groups included: 10,000 groups
	// are tested.
	maxGroups = 1 << 14
	// maxImports bounds concurrent imports. Each has a waiting caller.
	maxImports = 256
	// maxShared bounds the state of group 0 that a joining node receives. It equals the bound of a
	// snapshot, so that no state is too large to replace a node. A transport's reply has to hold
	// that many bytes and a little more.
	maxShared = MaxState
	// MaxState bounds group 0's state in a snapshot, which is read into memory to be validated.
	// WriteState enforces it too, so that every snapshot can be restored. With every table at its
	// limit, the state takes under half of it.
	MaxState = 64 << 20
	// MaxAuthorities bounds the CAs that one keyspace trusts: two chains during a rotation, with
	// a margin.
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
	// MaxRevocationNote bounds Revocation.Note. maxRevoked bounds Revocation.Name, and is the
	// length of a SHA-256 in hexadecimal.
	MaxRevocationNote = 48
	maxRevoked        = 64
	// maxRevokedNamesBytes is the size of Access.RevokedNames at which deleting a tenant with a
	// revocation is refused. It holds 50,000 of the longest names, and ten times as many numbered
	// names. Another revokedNamesReserve bytes are kept for emergencies and restores.
	maxRevokedNamesBytes = 4 << 20
	revokedNamesReserve  = 1 << 20
	// namesPerPage bounds the entries in a page of Access.RevokedNames, and so what a lookup reads
	// and a change writes. maxPageBytes holds that many entries of the largest size.
	namesPerPage = 128
	maxPageBytes = 32 << 10
	// revocationMargin is the seconds for which a revocation outlives its certificate, because the
	// nodes' clocks differ.
	revocationMargin = 24 * 60 * 60
	// maxFormerNames bounds the names of deleted keyspaces that are remembered. Each deletion
	// writes all of them.
	maxFormerNames = 4096
	// maxMissing bounds Group.Missing, and maxHint the Value of each, so that they take less than
	// 3 MiB.
	maxMissing = 4096
	maxHint    = maxText
	// maxURLs and maxPatterns bound the lists of a Standby.
	maxURLs     = 16
	maxPatterns = 64
	// MaxLeaderZones bounds Wishes.LeaderZones.
	MaxLeaderZones = 4
	// MaxRecipients bounds Backup.Recipients, and maxRecipient each of them. A key that resists
	// quantum computers has 2,000 characters.
	MaxRecipients = 8
	maxRecipient  = 4 << 10
	// maxAssignments bounds the runs of one AssignShards: each shard could be its own run.
	maxAssignments = 1024

	// A recovery of group 0 advances the counters by these amounts. Each must exceed what the lost
	// nodes can have counted without any survivor hearing of it. The epoch's jump is well below the
	// lag at which a node is ignored (epoch.MaxJump/2). The routing's jump is well below the lead
	// by which clients recognize a restored cluster.
	recoveryEpochJump    = 10_000
	recoveryGroupJump    = 1_000_000
	recoveryTopologyJump = 100_000
	recoveryRoutingJump  = 10_000

	// reserveBytes is the free space below which changes are refused with wire.ErrNoSpace. ENOSPC
	// during a commit would halt the catalog. It is less than the log's reserve (64 MiB), so
	// entries that the log accepted can still be applied.
	reserveBytes = 16 << 20
	// copiesPerCommit is how often bbolt writes the records at worst within one commit, rounding to
	// pages included.
	copiesPerCommit = 2

	// maxFileBytes bounds the file before it is mapped: the largest legal state, several
	// times over.
	maxFileBytes = 1 << 30

	// defaultLockTimeout is how long Open waits for another process to let go of the file.
	defaultLockTimeout = 2 * time.Second
)

// codec encodes the commands and the state. Their structs are the format: fields keep their order,
// and tags name these limits.
var codec = record.Codec{Limits: record.Limits{
	"text":        maxText,
	"version":     maxVersion,
	"kind":        maxKind,
	"name":        maxName,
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
	"revocations": MaxRevocations,
	"revoked":     maxRevoked,
	"note":        MaxRevocationNote,
	"former":      maxFormerNames,
	"page":        maxPageBytes,
	"missing":     maxMissing,
	"hint":        maxHint,
	"urls":        maxURLs,
	"patterns":    maxPatterns,
	"level":       uint64(level.Top), // this version cannot apply a command with a higher level
}}
