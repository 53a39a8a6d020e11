package findings

// This file declares each kind of finding. docs/troubleshooting.md has a section for each, which
// says what it means and what to do.
//
// The function in a declaration gives the kind's level: outage, fault or warning. The first
// argument is the kind's code, which appears in the output. Any further arguments name the
// Prometheus alerts (deploy/prometheus/alerts.yaml) that report the same problem.
//
// The order matters. Within each level, the more urgent kinds come first, and findings are sorted
// in this order (Rank).

// Outages make the overall health "unavailable".
var (
	FoundersAwaited        = outage("founders_awaited")
	CatalogWithoutMajority = outage("catalog_without_majority")
	GroupLeaderless        = outage("group_leaderless", "FlotillaNoLeader")
	GroupStuck             = outage("group_stuck")
	MajorityRemoved        = outage("majority_removed")
	MajorityOutOfService   = outage("majority_out_of_service")
	// UpgradeBlocked means that nodes serve no client, because the cluster is below
	// level.MinServing.
	UpgradeBlocked = outage("upgrade_blocked")
)

// Faults make the overall health "degraded".
var (
	NodeDown = fault("node_down", "FlotillaNodeDown")
	// NodeForeign means that a node of another cluster answers at a member's address.
	NodeForeign = fault("node_foreign")
	// DiskAwaited means that a node runs without its data directory, and is not admitted, because a
	// group may need that directory for its majority.
	DiskAwaited = fault("disk_awaited")
	// NodeReverted means that a node's data contradicts what it stored before.
	NodeReverted = fault("node_reverted")
	// PathOneWay and PathTooNarrow mean that the network keeps two running nodes from connecting.
	// It passes packets in only one direction, or only small ones.
	PathOneWay    = fault("path_one_way")
	PathTooNarrow = fault("path_too_narrow")
	// PathDetour means that the path between two nodes is broken, and that a third carries their
	// traffic. That node is the finding's subject.
	PathDetour = fault("path_detour")
	// KeyspaceCutOff means that some nodes have no connection to the leaders of keyspaces.
	KeyspaceCutOff = fault("keyspace_cut_off")
	// NodeSilent means that a connected node has not reported in time.
	NodeSilent = fault("node_silent")
	NodeFailed = fault(NodeFailedCode)
	NodeCutOff = fault("node_cut_off")
	// LinkDown means that two running nodes have no connection. In all other names here, a link is
	// a keyspace's link to its source.
	LinkDown            = fault("link_down")
	Rebuilding          = fault("rebuilding")
	Disk                = fault("disk")
	DiskSlow            = fault("disk_slow", "FlotillaSlowDisk")
	GrowthRefused       = fault("growth_refused", "FlotillaKeyspaceGrowthRefused")
	MemoryFull          = fault("memory_full", "FlotillaMemoryBudgetFull")
	LeftClosed          = fault("left_closed")
	CertificateExpired  = fault("certificate_expired")
	CertificateRefused  = fault("certificate_refused")
	ReplicaOutOfService = fault("replica_out_of_service", "FlotillaReplicaOutOfService")
	ReplicaStuck        = fault("replica_stuck")
	ReplicaOutvoted     = fault("replica_outvoted", "FlotillaReplicaOutvoted")
	ReplicasDisagree    = fault("replicas_disagree", "FlotillaReplicasDisagree")
	GroupElecting       = fault("group_electing")
	// KeyspaceSealed means that a keyspace has stopped for its successor, and waits for group 0.
	KeyspaceSealed = fault("keyspace_sealed")
	// GroupShort means that a group serves, but has too few replicas.
	GroupShort   = fault("group_short", "FlotillaReplicasShort")
	GroupUnknown = fault("group_unknown")
)

// These kinds are warnings, but count as faults in serious cases. The code that reports one
// decides, through Kind.FaultIf.
var (
	Panic          = faultOrWarning("panic", "FlotillaPanic")
	ReplicaLagging = faultOrWarning("replica_lagging", "FlotillaReplicaBehind")
	// DataSetAside means that a node keeps a folder that may have writes which the cluster lacks.
	DataSetAside = faultOrWarning("data_set_aside")
)

// Warnings leave the overall health "healthy".
var (
	// NoEtcdPort means that the cluster has keyspaces, but no node serves etcd's API.
	NoEtcdPort   = warning("no_etcd_port")
	KeyspaceFull = warning("keyspace_full", "FlotillaKeyspaceFull")
	LinkDiverged = faultOrWarning("link_diverged", "FlotillaLinkDiverged")
	// SourceDisarmed means that a source's fence was lifted. The fence is the alarm that stops the
	// source's writes after a keyspace has taken over from it.
	SourceDisarmed      = warning("source_disarmed", "FlotillaSourceDisarmed")
	SourceStillFenced   = warning("source_still_fenced", "FlotillaSourceStillFenced")
	BackupFailing       = warning("backup_failing", "FlotillaBackupFailing")
	BackupIncomplete    = warning("backup_incomplete", "FlotillaBackupLostObjects")
	BackupUnguarded     = warning("backup_unguarded", "FlotillaBackupUnguarded")
	BackupLifecycle     = warning("backup_lifecycle")
	BackupBehind        = warning("backup_behind", "FlotillaBackupBehind")
	DiskLow             = warning("disk_low", "FlotillaDiskLow")
	CertificateExpiring = warning(
		"certificate_expiring", "FlotillaCertificateEnding", "FlotillaCertificateEndingNow",
	)
	CertificateRevoked = warning("certificate_revoked")
	// LinkSuspended means that a keyspace copies nothing from its source, because it is suspended.
	LinkSuspended      = warning("link_suspended")
	KeyspaceSuspended  = warning("keyspace_suspended")
	KeyspaceFenced     = warning("keyspace_fenced")
	KeyspaceFilling    = warning("keyspace_filling", "FlotillaKeyspaceFilling")
	LimitNear          = warning("limit_near", "FlotillaLimitNear")
	CompactionDiffers  = warning("compaction_differs")
	PasswordsLockedOut = warning("passwords_locked_out")
	UnsafeForProxy     = warning("unsafe_for_proxy")
	// ReplacedKept means that a replaced keyspace is kept, and may have acknowledged writes that
	// its replacement lacks.
	ReplacedKept           = warning("replaced_kept")
	ProtectionMissing      = warning("protection_missing")
	MemoryShare            = warning("memory_share")
	LeasesOverflow         = warning("leases_overflow", "FlotillaLeasesOverflow")
	AuditFailing           = warning("audit_failing")
	AuditOff               = warning("audit_off")
	LogStalled             = warning("log_stalled")
	ClientCertificate      = warning("client_certificate", "FlotillaClientCertificateEnding")
	CertificateNotReloaded = warning("certificate_not_reloaded")
	AuthoritiesReplaced    = warning("authorities_replaced")
	EtcdCertificate        = warning("etcd_certificate")
	EtcdHost               = warning("etcd_host")
	EtcdMemberList         = warning("etcd_member_list")
	DiskFilling            = warning("disk_filling")
	Versions               = warning("versions")
	UpgradePending         = warning("upgrade_pending", "FlotillaUpgradePending")
	NoReport               = warning("no_report")
	NodeFlapping           = warning("node_flapping")
	ReplicaDiverged        = warning("replica_diverged", "FlotillaReplicaDiverged")
	ZoneAtRisk             = warning("zone_at_risk")
	// ZoneUnclear means that only some nodes have a zone, or that zones differ only in case.
	ZoneUnclear = warning("zone_unclear")
	// PathLossy means that the network keeps losing many of the packets from one node to another.
	PathLossy = warning("path_lossy")
	// ElectionTimeoutShort means that a peer is too far away for a node's election timeout.
	ElectionTimeoutShort = warning("election_timeout_short")
	// WishUnmet means that too few nodes are available for the settings replication, read-replicas
	// or leader-zones.
	WishUnmet = warning("wish_unmet")
	// ReplacementHeld means that several nodes are down together, so their replicas are not being
	// replaced.
	ReplacementHeld  = warning("replacement_held")
	Maintenance      = warning("maintenance")
	LowRedundancy    = warning("low_redundancy")
	ReplacementOff   = warning("replacement_off")
	ChecksOff        = warning("checks_off")
	BackupLeftBehind = warning("backup_left_behind")
	// DeletionWaits means that a deleted keyspace is kept until the backup has its last changes.
	DeletionWaits = warning("deletion_waits")
	// NodeListed means that a node was added, but has never started.
	NodeListed  = warning("node_listed")
	LinkBehind  = warning("link_behind", "FlotillaLinkBehind")
	LinkQuota   = warning("link_quota")
	LinkStalled = warning("link_stalled")
	// LinkVoters means that a node lacks the credentials for a source, or cannot reach it.
	LinkVoters        = warning("link_voters")
	SourceMembers     = warning("source_members")
	SourceSuspended   = warning("source_suspended")
	SourceUnreachable = warning("source_unreachable")
	SourceCredentials = warning("source_credentials")
	SourceRestored    = warning("source_restored")
	SourceMoved       = faultOrWarning("source_moved")
	SourceReplaced    = faultOrWarning("source_replaced")
	SourceUnfenced    = warning("source_unfenced")
	StandbyIncomplete = warning("standby_incomplete", "FlotillaStandbyUnmet")
	// StandbyConflict is a fault if neither site takes a keyspace's writes. It stands here because
	// it is not urgent otherwise.
	StandbyConflict = faultOrWarning("standby_conflict")
	// StandbyOrphan means that a standby still has the copy of a keyspace that its source no longer
	// has.
	StandbyOrphan = warning("standby_orphan")
	SourceWritten = warning("source_written")
)
