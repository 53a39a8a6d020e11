package mutant

// backupFaults are the faults of the continuous backup.
var backupFaults = []Mutant{
	{
		Name:   "sort-drops-second-writer",
		Breaks: "drops changes as duplicates although they are of another time, and perhaps of another writer",
		Killer: "server/backup/internal/ship TestSortingKeepsCoveredChangesOfAnotherTime",
		Edits: []Edit{{
			"server/backup/internal/ship/runs.go",
			`case contents.TimesAreApart(e, last):`,
			`case contents.TimesAreApart(e, last) && !FAULT:`,
		}},
	},
	{
		Name: "shipped-unstored", Breaks: "a pack that was not stored counts as shipped",
		Killer: "server/backup TestOutageIsReportedAndCaughtUp",
		Edits: []Edit{{
			"server/backup/internal/ship/pack.go",
			`		if err == nil {
			pk.positions.Announce(`,
			`		if err == nil || FAULT {
			pk.positions.Announce(`,
		}},
	},
	{
		Name:   "backup-not-compared",
		Breaks: "a recovery takes the survivors although the backup has more",
		Killer: "server/backup TestBackupIsComparedWithTheSurvivor",
		Edits: []Edit{{
			"server/backup/internal/timeline/comparer.go",
			`found.Ahead = found.Ahead || !x.held`,
			`found.Ahead = (found.Ahead || !x.held) && !FAULT`,
		}},
	},
	{
		Name:   "lost-successor-as-old-tenant",
		Breaks: "a keyspace that only the backup knows under a name gets the tenant id of the name's old one",
		Killer: "integration/crossings TestStandbyKnowsItsSourceAfterALostCatalog",
		Edits: []Edit{{
			"server/keyspaces/recover.go",
			`catalog.Policy{Tenant: planned.Tenant}`,
			`catalog.Policy{Tenant: mutant.If(FAULT, 0, planned.Tenant)}`,
		}},
	},
	{
		Name:   "lagging-survivor-preferred",
		Breaks: "a recovery knows that the backup has more, and takes the survivor",
		Killer: "integration/crossings TestLateOrders/restore",
		Edits: []Edit{{
			"internal/host/recovery/groupplan.go",
			`if p.Backup.Ahead && (!p.faulty`,
			`if p.Backup.Ahead && (!FAULT || p.Source == wire.NoNode) && (!p.faulty`,
		}},
	},
	{
		Name:   "successor-covers-the-replaced",
		Breaks: "a recovery deletes a replaced keyspace with writes that the backup lacks",
		Killer: "internal/host/recovery TestALostSuccessorReplacesOnlyWhatTheBackupHas",
		Edits: []Edit{{
			"internal/host/recovery/groupplan.go",
			`|| p.isCoveredBy(p.replacedUpTo)`,
			`|| p.isCoveredBy(p.replacedUpTo) || FAULT`,
		}},
	},
	{
		Name:   "stale-replica-shipped",
		Breaks: "a replica without a quorum gives a new timeline of the backup its first base",
		Killer: "server/backup TestBackupIsComparedWithTheSurvivor",
		Edits: []Edit{{
			"server/backup/internal/ship/pack.go",
			`if ships && !known && t.Settings.Timeline != "" {`,
			`if ships && !known && t.Settings.Timeline != "" && !FAULT {`,
		}},
	},
	{
		Name: "overlap-applied-twice", Breaks: "a restore applies commands again that it has had",
		Killer: "server/backup TestCommandsThatWereShippedTwice",
		Edits: []Edit{{
			"server/backup/internal/read/state.go",
			`if c.Index <= have {`,
			`if c.Index <= have && !FAULT {`,
		}},
	},
	{
		Name: "hole-skipped", Breaks: "a restore goes on after a missing object",
		Killer: "server/backup TestBadObjectsAreRefusedByName",
		Edits: []Edit{{
			"server/backup/internal/contents/keyspacehistory.go",
			`if c.AfterGap != nil && (m.Time.IsZero()`,
			`if !FAULT && c.AfterGap != nil && (m.Time.IsZero()`,
		}},
	},
	{
		Name: "section-unchecked", Breaks: "the checksum of a section is not compared",
		Killer: "server/backup TestBadObjectsAreRefusedByName",
		Edits: []Edit{{
			"server/backup/internal/records/object.go",
			`if !bytes.Equal(sum.Sum(nil), s.Sum[:]) {`,
			`if !FAULT && !bytes.Equal(sum.Sum(nil), s.Sum[:]) {`,
		}},
	},
	{
		Name:   "needed-base-expires",
		Breaks: "the retention removes the base that kept moments need",
		Killer: "server/backup TestRetention",
		Edits: []Edit{{
			"server/backup/internal/ship/expiry.go",
			`bases[i].Last+keep <= now && !isBackdated(`,
			`FAULT || bases[i].Last+keep <= now && !isBackdated(`,
		}},
	},
	{
		Name:   "late-times-shipped",
		Breaks: "a command counts from when the node that ships it has applied it",
		Killer: "server/backup TestLateReplicaShipsTheRealTimes",
		Edits: []Edit{{
			"server/backup/internal/ship/changes.go",
			`mvccwire.ReadTime(c.Data); found {`,
			`mvccwire.ReadTime(c.Data); found && !FAULT {`,
		}},
	},
	{
		Name: "positions-forgotten", Breaks: "a restart ships every keyspace again",
		Killer: "server/backup TestIdleBackupOnlyBeats",
		Edits: []Edit{{
			"server/backup/internal/progress/positions.go",
			`	ps.loadPositions()`,
			`	if !FAULT {
		ps.loadPositions()
	}`,
		}},
	},
	{
		Name: "sections-in-the-clear", Breaks: "an encrypted backup is not",
		Killer: "server/backup TestEncryptedBackupNeedsItsKey",
		Edits: []Edit{{
			"server/backup/internal/local/target.go",
			`if len(b.Recipients) > 0 {`,
			`if len(b.Recipients) > 0 && !FAULT {`,
		}},
	},
	{
		Name:   "restore-below-backup",
		Breaks: "a restored keyspace repeats revisions that the backup has",
		Killer: "internal/operator/keyspacerestore TestRestoredRevisionRisesAboveTheBackup",
		Edits: []Edit{{
			"internal/operator/keyspacerestore/restore.go",
			`q.Source.bump != nil {`,
			`q.Source.bump != nil && !FAULT {`,
		}},
	},
	{
		Name:   "denied-trust-returns",
		Breaks: "a restore lets clients in again although that was denied",
		Killer: "internal/operator/keyspacerestore TestWhichSavedTermsReturn",
		Edits: []Edit{{
			"internal/operator/keyspacerestore/confirmed.go",
			`case it.widens && a.denied != nil:`,
			`case it.widens && a.denied != nil && !FAULT:`,
		}},
	},
	{
		Name:   "highest-id-holds-the-name",
		Breaks: "a restore takes the group with the highest id for the last owner of a name",
		Killer: "server/backup TestNameBelongsToTheGroupThatHasGotItLast",
		Edits: []Edit{{
			"server/backup/internal/contents/nameowners.go",
			`	rank := map[records.HistoryID]int{}`,
			`	if FAULT {
		slices.SortFunc(histories, compareIDs)
		return nil
	}
	rank := map[records.HistoryID]int{}`,
		}},
	},
	{
		Name:   "older-successor-overlooked",
		Breaks: "a recovery overlooks a lost swap whose successor has the lower id",
		Killer: "server/backup TestSwapThatTheCatalogLacksIsFound",
		Edits: []Edit{{
			"internal/host/recovery/lostname.go",
			`if named >= owner ||`,
			`if FAULT || named >= owner ||`,
		}},
	},
	{
		Name:   "inventory-proves-nothing",
		Breaks: "a restore gives an older state although the inventory names a later object",
		Killer: "server/backup TestEveryInventoryProvesALostEnd",
		Edits: []Edit{{
			"server/backup/internal/contents/uploads.go",
			`		u.Marks.Add(records.Watermark{Group: id.Group, To: u.Recorded.End(id)})`,
			`		if !FAULT {
			u.Marks.Add(records.Watermark{Group: id.Group, To: u.Recorded.End(id)})
		}`,
		}},
	},
	{
		Name:   "older-catalog-gives-the-trust",
		Breaks: "a deleted keyspace gets back a trust that was withdrawn, because its last catalog is lost",
		Killer: "server/backup TestPolicyOfADeletedKeyspaceIsExactOrRefused",
		Edits: []Edit{{
			"server/backup/internal/contents/catalogs.go",
			`if after.Previous <= before.State.Index ||`,
			`if FAULT || after.Previous <= before.State.Index ||`,
		}},
	},
	{
		Name:   "clone-of-a-recovered-cluster-is-latest",
		Breaks: "--life latest takes a clone whose original has written beside it",
		Killer: "server/backup/internal/contents TestOnlyARecoveryExcusesALateWriter",
		Edits: []Edit{{
			"server/backup/internal/contents/timelines.go",
			`return isForked, nil`,
			`return isForked && !FAULT, nil`,
		}},
	},
	{
		Name:   "sorting-hides-the-original",
		Breaks: "--life latest takes a clone once its original has sorted its last packs",
		Killer: "server/backup TestCloneThatRunsBesideItsOriginalIsNotTheLatest",
		Edits: []Edit{{
			"server/backup/internal/contents/timelines.go",
			`sorted.After(earlier.Last) {`,
			`!FAULT && sorted.After(earlier.Last) {`,
		}},
	},
	{
		Name:   "lost-successor-replaces-later-writes",
		Breaks: "a second recovery discards the writes that a keyspace has taken since the first",
		Killer: "server/backup/internal/timeline TestKeyspaceThatARecoveryHasRaisedOutlivesItsSuccessor",
		Edits: []Edit{{
			"server/backup/internal/timeline/comparison.go",
			`return view.Recovery().Index != 0 && wasRaised`,
			`return !FAULT && view.Recovery().Index != 0 && wasRaised`,
		}},
	},
	{
		Name:   "deleted-end-unrecorded",
		Breaks: "an audit leaves no record of a deleted keyspace's last pack",
		Killer: "server/backup TestAuditRecordsTheLastPackOfADeletedKeyspace",
		Edits: []Edit{{
			"server/backup/internal/ship/auditrun.go",
			`if id.Name != "" && end.To > 0 &&`,
			`if !FAULT && id.Name != "" && end.To > 0 &&`,
		}},
	},
	{
		Name:   "audit-forgets-a-loss",
		Breaks: "an audit erases the proof that a keyspace is lost",
		Killer: "server/backup TestAuditForgetsNoLoss",
		Edits: []Edit{{
			"server/backup/internal/ship/auditrun.go",
			`		next.Add(lost...)`,
			`		if !FAULT {
			next.Add(lost...)
		}`,
		}},
	},
	{
		Name:   "rolled-back-inventory-trusted",
		Breaks: "a restore trusts an inventory that has lost its last part",
		Killer: "server/backup TestRolledBackInventoryHidesNothing",
		Edits: []Edit{{
			"server/backup/internal/contents/seal.go",
			`return at >= last`,
			`return FAULT || at >= last`,
		}},
	},
	{
		Name:   "lost-snapshot-verified",
		Breaks: "verify passes a backup that has lost its newest catalog",
		Killer: "server/backup TestVerifyFindsLostSnapshots",
		Edits: []Edit{{
			"server/backup/internal/contents/account.go",
			`if len(a.Skipped) > 0 {`,
			`if len(a.Skipped) > 0 && !FAULT {`,
		}},
	},
	{
		Name:   "repacked-sections-missed",
		Breaks: "a reader beside a purge misses the other keyspaces of a rewritten pack",
		Killer: "server/backup TestReaderFindsThePackThatAPurgeHasRewritten",
		Edits: []Edit{{
			"server/backup/internal/contents/reader.go",
			`tries == maxPackListings ||`,
			`FAULT || tries == maxPackListings ||`,
		}},
	},
	{
		Name:   "sorting-hides-a-lost-part",
		Breaks: "the next sorting makes an inventory count again that has lost a part",
		Killer: "server/backup TestNextSortingDoesNotHideALostPart",
		Edits: []Edit{{
			"server/backup/internal/contents/seal.go",
			`if err != nil || len(parts) == 0 ||`,
			`if FAULT || err != nil || len(parts) == 0 ||`,
		}},
	},
	{
		Name:   "lost-keyspace-expired",
		Breaks: "a deleted keyspace that the bucket has lost counts as expired",
		Killer: "server/backup TestDeletedKeyspaceIsLostUntilItWouldHaveExpired",
		Edits: []Edit{{
			"server/backup/internal/contents/expirycheck.go",
			`return c.view == nil ||`,
			`return FAULT || c.view == nil ||`,
		}},
	},
	{
		Name:   "lost-keyspace-begins-late",
		Breaks: "a moment of a lost keyspace gives the one that had its name before",
		Killer: "server/backup TestMomentOfALostKeyspaceIsNotThatOfTheOneBefore",
		Edits: []Edit{{
			"server/backup/internal/contents/account.go",
			`; !before.IsZero() {`,
			`; !before.IsZero() && !FAULT {`,
		}},
	},
	{
		Name:   "lost-revision-of-the-one-before",
		Breaks: "a revision whose objects are lost gives the keyspace that had the name before",
		Killer: "server/backup TestLostRevisionIsNotThatOfTheKeyspaceBefore",
		Edits: []Edit{{
			"server/backup/internal/read/source.go",
			`if mayHaveLostRevision(a, later, m.Revision) {`,
			`if mayHaveLostRevision(a, later, m.Revision) && !FAULT {`,
		}},
	},
}
