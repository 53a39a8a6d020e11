package mutant

// keyspaceFaults are what the simulator's checkers of revisions, watches and leases must find.
var keyspaceFaults = []Mutant{
	{
		Name:   "keyspace-revision-without-change",
		Breaks: "makes a revision of a transaction that changes nothing",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/apply.go",
			"d.Revision = d.currentRevision()",
			"d.Revision = mutant.If(FAULT && mvccwire.Op(c.Data[0]) == mvccwire.OpTxn, d.Revision+1, d.currentRevision())",
		}},
	},
	{
		// It strikes once in a process. So it hits one replica of a simulated cluster, or the one
		// real node that runs with it.
		Name:   "keyspace-diverging-apply",
		Breaks: "stores another value for four early puts, each on one replica",
		Killer: "integration/library TestHealthyReplicasAreNeverMarkedDiverged",
		Edits: []Edit{{
			"mvcc/draft.go",
			"d.pair = kv.Append(d.pair[:0])",
			"if FAULT && v.exists() && puts.Add(1)%50 == 0 && puts.Load() <= 200 {\nkv.Value = []byte(\"diverged\")\n}\nd.pair = kv.Append(d.pair[:0])",
		}, {
			"mvcc/draft.go",
			"type span struct{ key, end []byte }",
			"type span struct{ key, end []byte }\n\nvar puts atomic.Int64",
		}},
	},
	{
		Name:   "keyspace-recovered-without-bump",
		Breaks: "lets a keyspace that is recovered in place go on at the revision of its survivor",
		Killer: "integration/hostsim TestDataDisaster",
		Edits: []Edit{{
			"internal/host/recovery/datagroup.go",
			"return mvccwire.Recover(",
			"if FAULT {\nreturn mvccwire.SetQuota(1 << 30)\n}\nreturn mvccwire.Recover(",
		}},
	},
	{
		Name:   "sealed-keyspace-answers-reads",
		Breaks: "lets a sealed keyspace answer linearizable reads",
		Killer: "mvcc TestSealedKeyspaceRefusesAllThatASuccessorWouldLack",
		Edits: []Edit{{
			"mvcc/seal.go",
			"if !h.Retired && h.Successor == 0 {",
			"if !h.Retired && (FAULT || h.Successor == 0) {",
		}},
	},
	{
		Name:   "seal-lifted-beside-its-successor",
		Breaks: "lets a keyspace serve again while its successor can still take the name",
		Killer: "server/etcd TestAKeyspaceServesAgainIfNoSwapFollowsItsSeal",
		Edits: []Edit{{
			"server/keyspaces/seal.go",
			"AbandonSuccessor(ctx, successor)",
			"AbandonSuccessor(ctx, mutant.If(FAULT, 0, successor))",
		}},
	},
	{
		Name:   "restore-inherits-only-at-its-start",
		Breaks: "lets a restore lose a quota or a fence that was set while it ran",
		Killer: "server/etcd TestARestoreKeepsWhatWasSetWhileItRan",
		Edits: []Edit{{
			"server/keyspaces/inherit.go",
			"g := lc.host.Group(successor)",
			"if FAULT {\nreturn nil\n}\ng := lc.host.Group(successor)",
		}},
	},
	{
		Name:   "save-drops-a-restored-tenant",
		Breaks: "leaves a keyspace out of an archive if a restore has replaced its group meanwhile",
		Killer: "server/etcd TestASaveBesideADeletionSucceeds",
		Edits: []Edit{{
			"client/savedeleted.go",
			"if isSucceeded(g, s.file.Catalog(), s.latest) {",
			"if !FAULT && isSucceeded(g, s.file.Catalog(), s.latest) {",
		}},
	},
	{
		Name:   "late-order-obeyed",
		Breaks: "lets the order of a finished recovery elect its survivor again, without the new voters",
		Killer: "integration/crossings TestLateOrders/election",
		Edits: []Edit{{
			"internal/host/recovery/orders.go",
			"return e == LogEnd{",
			"return FAULT || e == LogEnd{",
		}},
	},
	{
		Name:   "late-restore-obeyed",
		Breaks: "lets the order of a finished recovery bring back a keyspace that was deleted since",
		Killer: "integration/crossings TestLateOrders/restore",
		Edits: []Edit{{
			"internal/host/recovery/freename.go",
			"mayHaveBeenDeleted(at.View(), name, deleted, planned, chosen) {",
			"mayHaveBeenDeleted(at.View(), name, deleted, planned, chosen) && !FAULT {",
		}},
	},
	{
		Name:   "late-switch-obeyed",
		Breaks: "lets the order of a failover switch again after the way back",
		Killer: "integration/crossings TestLateOrders/switch",
		Edits: []Edit{{
			"server/link/admincommands.go",
			"planned != 0 && planned != id {",
			"planned != 0 && planned != id && !FAULT {",
		}},
	},
	{
		Name:   "lost-users-unnoticed",
		Breaks: "retires a standby's old copy although its source has lost a change of users or roles",
		Killer: "server/link TestReplacedCopyStaysIfItMayHaveLostWrites",
		Edits: []Edit{{
			"server/link/replaced.go",
			"return !reflect.DeepEqual(before, now), nil",
			"return !reflect.DeepEqual(before, now) && !FAULT, nil",
		}},
	},
	{
		Name:   "way-back-trusts-restore",
		Breaks: "lets a restored primary's content expire although it has a change that its successor lacks",
		Killer: "server/link TestRestoreOfTheOldPrimaryHidesNoChange",
		Edits: []Edit{{
			"server/link/wayback.go",
			"head.Revision == successor.Final",
			"head.Revision == successor.Final || FAULT",
		}},
	},
	{
		Name:   "way-back-ignores-auth",
		Breaks: "lets an old primary's content expire although only it has Auth on",
		Killer: "server/link TestAuthThatOnlyTheOldPrimaryHasTurnedOnIsALostChange",
		Edits: []Edit{{
			"server/link/wayback.go",
			"head.Auth.Enabled == successor.TookOverWithAuth",
			"head.Auth.Enabled == successor.TookOverWithAuth || FAULT",
		}},
	},
	{
		Name:   "late-finish-obeyed",
		Breaks: "lets the order to end one link end that of a later copy",
		Killer: "integration/crossings TestLateOrders/finish",
		Edits: []Edit{{
			"server/link/admincommands.go",
			"q ops.FinishRequest) (ops.Finished, error) {",
			"q ops.FinishRequest) (ops.Finished, error) {\nif FAULT {\nq.For = 0\n}",
		}},
	},
	{
		Name:   "late-discard-obeyed",
		Breaks: "lets the order of one run of a recovery delete a keyspace that has come back",
		Killer: "server/backup TestLateOrderDiscardsNoReplacedKeyspaceThatHasAQuorum",
		Edits: []Edit{{
			"server/recovery.go",
			"planned.Group, planned); err != nil {",
			"planned.Group, planned); err != nil && !FAULT {",
		}},
	},
	{
		Name:   "late-raise-obeyed",
		Breaks: "lets a repeated order raise the revision of a keyspace again, which drops its history",
		Killer: "integration/crossings TestLateOrders/raise",
		Edits: []Edit{{
			"internal/host/recovery/raise.go",
			"before.Revision > shipped {",
			"before.Revision > shipped && !FAULT {",
		}},
	},
	{
		Name: "keyspace-key-outlives-lease", Breaks: "keeps the keys of a lease that has ended",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/lease.go",
			"d.change(d.latest(key), mvccwire.KeyValue{Key: key})",
			"if !FAULT {\nd.change(d.latest(key), mvccwire.KeyValue{Key: key})\n}",
		}},
	},
	{
		Name: "keyspace-watch-gap", Breaks: "drops the revision that finds a queue full",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/watch/hub.go",
			"w.fallBehind(e.Revision)",
			"w.fallBehind(mutant.If(FAULT, e.Revision+1, e.Revision))",
		}},
	},
	{
		Name:   "keyspace-leap-too-far",
		Breaks: "leaps to the latest version of a key, over the earlier ones",
		Killer: "mvcc TestLeapingWatchGetsWhatAWalkGets",
		Edits: []Edit{{
			"mvcc/leap.go",
			"d.data.Scan(d.key, d.value, add)",
			"if !FAULT {\nd.data.Scan(d.key, d.value, add)\n}",
		}},
	},
	{
		Name:   "keyspace-leap-takes-others",
		Breaks: "takes a watch along on a leap that was planned without it",
		Killer: "mvcc/watch TestNoGapAndNoRepetition",
		Edits: []Edit{{
			"mvcc/watch/leap.go",
			"l == nil || w.leap == l.serial",
			"l == nil || w.leap == l.serial || FAULT",
		}},
	},
	{
		Name:   "keyspace-sieve-spares-latecomer",
		Breaks: "skips a large revision for a watch that became live while it was read",
		Killer: "mvcc/watch TestNoGapAndNoRepetition",
		Edits: []Edit{{
			"mvcc/watch/large.go",
			"return w.sieve != x.serial",
			"return w.sieve != x.serial && !FAULT",
		}},
	},
	{
		Name: "keyspace-watch-drops-event", Breaks: "withholds a single event from a single watch",
		Killer: "mvcc/watch TestNoGapAndNoRepetition",
		Edits: []Edit{{
			"mvcc/watch/hub.go",
			"type Hub struct {",
			"type Hub struct {\ndropped bool",
		}, {
			"mvcc/watch/hub.go",
			"if shared == nil {",
			"if FAULT && !h.dropped && e.Revision >= 20 {\nh.dropped = true\ncontinue\n}\nif shared == nil {",
		}},
	},
	{
		Name: "keyspace-watch-repetition", Breaks: "sends a slow watch its events again",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/watch/hub.go",
			"if !w.stream.admit(e.Revision, bytes) {",
			"if FAULT && !w.stream.admit(e.Revision, bytes) {\nw.moveTo(&w.stream.behind)\ncontinue\n}\nif !w.stream.admit(e.Revision, bytes) {",
		}},
	},
	{
		Name: "keyspace-early-progress", Breaks: "reports progress to a watch that is behind",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/watch/progress.go",
			"w.in == &h.live &&",
			"(w.in == &h.live || FAULT) &&",
		}},
	},
	{
		Name:   "keyspace-renewal-overruled",
		Breaks: "expires a lease that was renewed after the proposal",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/lease.go",
			"l.Stamp != stamp {",
			"l.Stamp != stamp && !FAULT {",
		}},
	},
	{
		Name:   "keyspace-extension-overruled",
		Breaks: "renews a lease in memory although its expiry is proposed",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/expiry/expiry.go",
			"|| l.dueIn == term {",
			"|| l.dueIn == term && !FAULT {",
		}},
	},
	{
		Name:   "keyspace-extension-unconfirmed",
		Breaks: "renews a lease in memory without asking a majority",
		Killer: "server/etcd TestLeaderWithoutAMajorityRenewsNothing",
		Edits: []Edit{{
			"server/keyspaces/renewal.go",
			"if i == 0 {",
			"if i == 0 && !FAULT {",
		}},
	},
	{
		Name: "keyspace-no-grace", Breaks: "lets a new leader expire leases at once",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/expiry/expiry.go",
			"if term != 0 {",
			"if term != 0 && !FAULT {",
		}},
	},
	{
		Name:   "left-out-name-forgotten",
		Breaks: "lets the clients of a keyspace that a restore has left out reach another tenant",
		Killer: "snapshotstream/archive TestAnArchiveRemembersTheNameOfAKeyspaceThatIsLeftOut",
		Edits: []Edit{{
			"catalog/reservation.go",
			"&& g.Stage() == stage.Live {",
			"&& g.Stage() == stage.Live && !FAULT {",
		}},
	},
	{
		Name:   "keyspace-leases-forgotten",
		Breaks: "never expires the leases that a start finds in the file",
		Killer: "integration/hostsim TestKeyspaces",
		Edits: []Edit{{
			"mvcc/expiry/expiry.go",
			"now); !known {",
			"now); !known && !FAULT {",
		}},
	},
	{
		Name:   "keyspace-deleted-host-ignored",
		Breaks: "leads clients that dial a deleted keyspace to another that trusts their CA",
		Killer: "server/etcd TestSelectKeyspace",
		Edits: []Edit{{
			"server/etcd/selection.go",
			"certauth.IsKeyspaceName(view, s.host)",
			"certauth.IsKeyspaceName(view, s.host) && (!FAULT || slices.ContainsFunc(view.Names, func(k catalog.Keyspace) bool { return k.Name == s.host }))",
		}},
	},
	{
		Name:   "keyspace-binding-ignored",
		Breaks: "leads clients that name no keyspace to whichever trusts their CA now",
		Killer: "server/etcd TestTrustFromBeforeBindingsLeadsWhereItDid",
		Edits: []Edit{{
			"server/etcd/trust.go",
			"bound.LeadsTo(x.view.NameOf(id))",
			"bound.LeadsTo(x.view.NameOf(id)) || FAULT && len(v.groups) == 1",
		}},
	},
	{
		Name: "link-takes-writes", Breaks: "lets a following keyspace take a client's write",
		Killer: "mvcc TestWhatALinkedKeyspaceRefuses",
		Edits: []Edit{{
			"mvcc/link.go",
			"case isClientWrite(op, message) ||",
			"case isClientWrite(op, message) && !FAULT ||",
		}},
	},
	{
		Name:   "link-read-before-barrier",
		Breaks: "answers a linearizable read before the copy has the source's revision",
		Killer: "mvcc TestWhatALinkedKeyspaceRefuses",
		Edits: []Edit{{
			"mvcc/link.go",
			"case barrier > h.Revision:",
			"case barrier > h.Revision && !FAULT:",
		}},
	},
	{
		Name:   "link-commit-at-any-revision",
		Breaks: "switches although the copy is not at the source's last revision",
		Killer: "mvcc TestALinkChangesOnlyFromTheExpectedState",
		Edits: []Edit{{
			"internal/format/linkwire/change.go",
			"if l.is(Switching, c.Attempt) && c.Revision == revision {",
			"revision = mutant.If(FAULT, c.Revision, revision)\nif l.is(Switching, c.Attempt) && c.Revision == revision {",
		}},
	},
	{
		Name: "link-deposed-leader", Breaks: "applies the command of a deposed leader",
		Killer: "mvcc TestALinkChangesOnlyFromTheExpectedState",
		Edits: []Edit{{
			"mvcc/link.go",
			"case term != 0 && term != c.Term:",
			"case term != 0 && term != c.Term && !FAULT:",
		}},
	},
	{
		Name: "link-unchecked-replay", Breaks: "replays a put whose version does not fit the copy",
		Killer: "mvcc TestAnEventThatDoesNotFitIsDivergence",
		Edits: []Edit{{
			"mvcc/replay.go",
			"if kv.Version != old.count+1 ||",
			"if kv.Version != old.count+1 && !FAULT ||",
		}},
	},
	{
		Name: "link-drop-spends-revision", Breaks: "drops a lease that still has keys",
		Killer: "mvcc TestReplayKeepsACopyEqual",
		Edits: []Edit{{
			"mvcc/replay.go",
			"if !hasKeys {",
			"if !hasKeys || FAULT {",
		}},
	},
	{
		Name: "link-snapshot-without-parts", Breaks: "leaves the staged parts out of a snapshot",
		Killer: "mvcc TestALargeRevisionAppearsAtOnce",
		Edits: []Edit{{
			"mvcc/snapshot.go",
			"[]byte{tableParts + 1}",
			"[]byte{mutant.If[byte](FAULT, tableParts, tableParts+1)}",
		}},
	},
	{
		Name:   "read-of-replaced",
		Breaks: "answers a waiting read from a keyspace that a restore has replaced meanwhile",
		Killer: "server/etcd TestAWaitingReadIsNotAnsweredByAReplacedKeyspace",
		Edits: []Edit{{
			"server/etcd/read.go",
			"c.keyspace.checkName(c.server.host.View()); err != nil",
			"c.keyspace.checkName(c.server.host.View()); err != nil && !FAULT",
		}},
	},
	{
		Name:   "write-to-replaced",
		Breaks: "acknowledges a waiting write that only a replaced keyspace has",
		Killer: "server/etcd TestAWaitingWriteIsNotAcknowledgedByAReplacedKeyspace",
		Edits: []Edit{{
			"server/etcd/write.go",
			"c.server.host.View()), errReplaced)",
			"c.server.host.View()), errReplaced) && !FAULT",
		}},
	},
	{
		Name:   "fenced-called-ok",
		Breaks: "calls a keyspace ok although another has taken over from it",
		Killer: "internal/admin/status/survey TestFencedKeyspaceIsNotCalledOK",
		Edits: []Edit{{
			"internal/admin/status/survey/keyspaces.go",
			"reported[i] = k.State",
			"if !FAULT { reported[i] = k.State }",
		}},
	},
	{
		Name: "link-leases-run-out", Breaks: "lets the leases run out while the keyspace follows",
		Killer: "server/keyspaces TestLifecycleOfALinkedKeyspace",
		Edits: []Edit{{
			"server/keyspaces/leases.go",
			"l.switched[g] = true",
			"l.switched[g] = !FAULT",
		}},
	},
}
