//go:build integration

package backup_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/admintest"
	"flotilla/quictransport/pki"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/ship"
)

// trust has the keyspace name trust a new CA, and returns that.
func (c *cluster) trust(name string) catalog.Authority {
	c.t.Helper()
	ca, err := pki.CreateCA("tenant")
	check(c.t, err)
	check(c.t, admintest.Of(c.nodes[1].Host).TrustAuthorities(c.t.Context(), name, ca.Certificate))
	return catalog.Authority(ca.Certificate.Raw)
}

// expectTrust checks which CAs a restore of the group g gives the name "a".
func (c *cluster) expectTrust(g flotilla.GroupID, want ...catalog.Authority) {
	c.t.Helper()
	policy, err := c.reader().Terms(c.t.Context(), "a", g)
	if err != nil || !slices.Equal(policy.Access.Authorities, want) || policy.Access.Suspended {
		c.t.Errorf("group %d trusts %d CAs, and is suspended: %t, %v; want %d others",
			g, len(policy.Access.Authorities), policy.Access.Suspended, err, len(want))
	}
}

func TestPolicyPassesOnlyWithinATenant(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		replaced := c.createBackedUp("a")
		c.trust("a")
		successor := c.replace(c.nodes[1], "a", replaced).Group
		check(t, admintest.Of(c.nodes[1].Host).DistrustAuthorities(t.Context(), "a"))
		last := c.trust("a")
		c.delete("a")

		later := c.create("a")
		others := c.trust("a")
		c.wait(2 * contents.ShipInterval)
		c.expectTrust(replaced, last)
		c.delete("a")
		c.expectTrust(replaced, last)
		c.expectTrust(successor, last)
		c.expectTrust(later, others)
	})
}

// No time passes between the two commands, so no round saves a catalog between them.
func TestDeletionSavesAWithdrawalOfTrust(t *testing.T) {
	for _, isForced := range []bool{false, true} {
		simulateRunning(t, 1, func(t *testing.T, c *cluster) {
			g, admin := c.createBackedUp("a"), admintest.Of(c.nodes[1].Host)
			c.trust("a")
			c.wait(2 * contents.ShipInterval)
			check(t, admin.DistrustAuthorities(t.Context(), "a"))
			if isForced {
				check(t, admin.ForceDeleteKeyspace(t.Context(), "a"))
			} else {
				check(t, admin.DeleteKeyspace(t.Context(), "a"))
			}
			c.wait(2 * contents.ShipInterval)
			c.expectTrust(g)
		})
	}
}

func TestDeletedKeyspaceTakesItsPolicyToANewLocation(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, _ := c.writeInOutage()
		ca := c.trust("a")
		c.delete("a")
		c.moveBackup()
		c.wait(2 * contents.ShipInterval)
		c.expectKept(g, false)
		c.expectTrust(g, ca)
	})
}

func TestStatusSaysHowToKeepAKeyspaceWhoseDeletionWaits(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		expectAdvice := func(want string) {
			t.Helper()
			found := c.nodes[1].Keyspaces.Findings()
			advises := func(f protocol.Finding) bool { return f.Code == "replaced_kept" && strings.Contains(f.Next, want) }
			if !slices.ContainsFunc(found, advises) {
				t.Errorf("no advice has %q: %+v", want, found)
			}
		}
		g, _ := c.writeInOutage()
		keptAs := fmt.Sprint("a-deleted-", g)
		c.delete("a")
		c.killAll()
		c.Start(1)
		c.wait(30 * time.Second)
		expectAdvice("unless you run `flotilla keyspace set-aside " + keptAs + "`")

		c.killAll()
		c.startAll()
		c.setAside(keptAs)
		c.setBucketUp(true)
		c.wait(6 * contents.ShipInterval)
		expectAdvice("stays until you delete it")
	})
}

func TestEveryBackupGetsAKeptKeyspace(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		kept := c.create("a")
		last := c.apply(kept, put("k", "kept", 0))
		c.setAside("a")
		c.wait(time.Minute)
		present := c.apply(c.create("a"), put("k", "present", 0))
		c.configure(catalog.Backup{})

		state, err := c.reader().RestoreNamesake(t.Context(), "a", kept, contents.Moment{})
		check(t, err)
		check(t, state.Close())
		if state.Revision != last.revision {
			t.Errorf("the kept keyspace ends at revision %d, want %d", state.Revision, last.revision)
		}
		c.expect("a", contents.Moment{}, present)
		// The next tenant had the name then, and its backup begins later.
		if got, err := c.restored("a", contents.Moment{Time: present.time}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("a time before the backup began gives revision %d: %v", got.revision, err)
		}
		if _, err := c.reader().Saved(t.Context(), present.time); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("a restore of the cluster to that time gives %v", err)
		}

		c.sort()
		check(t, os.RemoveAll(c.files(fmt.Sprint("keyspaces/a/", kept))[0]))
		if _, faults := c.verify(); faults == nil {
			t.Error("the verification does not miss the kept keyspace")
		}
		c.audit()
		c.wait(2 * contents.ShipInterval)
		if _, faults := c.verify(); faults != nil {
			t.Errorf("after an audit: %v", faults)
		}
	})
}

func TestRestoreRefusesAOwnerWhoseNextOneItLacks(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		kept := c.createBackedUp("a")
		last := c.apply(kept, put("k", "kept", 0))
		c.setAside("a")
		c.apply(c.create("a"), put("k", "later", 0))
		c.delete("a")
		c.moveBackup()

		_, err := c.restored("a", contents.Moment{})
		if !errors.Is(err, contents.ErrNoMoment) || !strings.Contains(err.Error(), fmt.Sprint("--group ", kept)) {
			t.Errorf("the latest state gives %v", err)
		}
		c.expectRevision("a", contents.Moment{Revision: last.revision}, last.revision)
	})
}

// plannedAt returns the plan for a restore of the cluster.
func (c *cluster) plannedAt(at time.Time) *read.Plan {
	c.t.Helper()
	a, err := c.reader().Stored().ReadAccount(c.t.Context(),
		read.AboutCluster(at))
	check(c.t, err)
	p, err := read.NewPlan(c.t.Context(), a, read.NewReplayer(a.Reader, c.source.TempDir, false))
	check(c.t, err)
	return p
}

func TestClusterRestoreGivesADeletedTenantItsOwnTrust(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		first := c.createBackedUp("a")
		own := c.trust("a")
		c.wait(2 * contents.ShipInterval)
		at := time.Now()
		c.wait(2 * contents.ShipInterval)
		c.delete("a")
		c.create("a")
		c.trust("a")
		c.wait(2 * contents.ShipInterval)

		if g, _ := c.plannedAt(at).Catalog.FindGroup(first); !slices.Equal(g.Access.Authorities, []catalog.Authority{own}) {
			t.Errorf("it trusts %d CAs, and not just its own", len(g.Access.Authorities))
		}
	})
}

func TestClusterRestoreRevokesTheNextTenantsCertificates(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		c.wait(2 * contents.ShipInterval)
		at := time.Now()
		c.wait(2 * contents.ShipInterval)
		c.delete("a")
		revocation := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "a"}
		check(t, admintest.Of(c.nodes[1].Host).Revoke(t.Context(), revocation))
		c.wait(2 * contents.ShipInterval)
		c.create("a")
		issued := time.Now()
		c.wait(2 * contents.ShipInterval)

		if r, _ := c.plannedAt(at).Catalog.FindRevocation(catalog.RevokedKeyspace, "a"); int64(r.At) < issued.Unix() {
			t.Errorf("a certificate of %d is not revoked: %+v", issued.Unix(), r)
		}
	})
}

// The last catalog before that moment is from before the outage, and has the former tenant.
func TestClusterRestoreIntoAnOutageRevokesTheNextTenantsCertificates(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		c.wait(2 * contents.ShipInterval)
		c.setBucketUp(false)
		c.delete("a")
		revocation := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "a"}
		check(t, admintest.Of(c.nodes[1].Host).Revoke(t.Context(), revocation))
		c.wait(2 * contents.ShipInterval)
		c.create("a")
		issued := time.Now()
		c.wait(2 * contents.ShipInterval)
		c.create("b")
		c.setBucketUp(true)
		c.wait(8 * contents.ShipInterval)

		if r, _ := c.plannedAt(issued).Catalog.FindRevocation(catalog.RevokedKeyspace, "a"); int64(r.At) < issued.Unix() {
			t.Errorf("a certificate of %d is not revoked: %+v", issued.Unix(), r)
		}
	})
}

func TestPolicyNeedsNoRowOfTheNextTenant(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		kept := c.createBackedUp("a")
		own := c.trust("a")
		c.setAside("a")
		c.create("a")
		c.delete("a")
		c.moveBackup()
		c.expectTrust(kept, own)
	})
}

func TestRestoreOfOneGroupDoesNotWaitForAnother(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		old := c.createBackedUp("a")
		c.replace(c.nodes[1], "a", old)
		c.wait(contents.ShipInterval + time.Second)

		began := time.Now()
		state, err := c.reader().RestoreNamesake(t.Context(), "a", old, contents.Moment{})
		check(t, err)
		check(t, state.Close())
		if took := time.Since(began); took > time.Second {
			t.Errorf("the restore has taken %v", took)
		}
	})
}

// ownersAgainstTheClocks returns the order of the owners of "a" after their times were reversed.
func (c *cluster) ownersAgainstTheClocks() (got []flotilla.GroupID) {
	c.t.Helper()
	a, err := c.reader().Stored().ReadAccount(c.t.Context(), contents.Question{Names: []string{"a"}})
	check(c.t, err)
	for i, history := range a.Histories {
		for p := range history.Pieces {
			history.Pieces[p].First -= int64(i) * contents.DayMillis
		}
	}
	check(c.t, a.SortByOwner(c.t.Context(), a.Histories))
	for _, history := range a.Histories {
		got = append(got, history.ID().Group)
	}
	return got
}

// All three lose the name between two saved catalogs, and their times say the opposite.
func TestTenuresOrderOwnersAgainstTheClocks(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		first, _ := c.writeInOutage()
		c.setAside("a")
		second := c.create("a")
		third := c.replace(c.nodes[1], "a", second).Group
		c.delete("a")
		c.setBucketUp(true)
		c.wait(4 * contents.ShipInterval)

		got := c.ownersAgainstTheClocks()
		if want := []flotilla.GroupID{first, second, third}; !slices.Equal(got, want) {
			t.Errorf("the holders are %v, want %v", got, want)
		}
	})
}

func TestDeletionOfAKeyspaceThatIsSetAsideWaitsForTheBackup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, last := c.writeInOutage()
		c.setAside("a")
		keptAs, admin := "a"+stage.ReplacedSuffix(g), admintest.Of(c.nodes[1].Host)
		for range 2 {
			if said := c.warningOf(admin, keptAs, steward.Gently); !strings.Contains(said, "revisions 3 to 3") {
				t.Errorf("the deletion says %q", said)
			}
		}
		c.expectKept(g, true)
		c.setBucketUp(true)
		c.wait(4 * contents.ShipInterval)
		c.expectKept(g, false)
		c.expectRevision("a", contents.Moment{}, last.revision)
	})
}

func TestTenantWithTheNameOfADeletionDoesNotStopIt(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		squatter := c.create("a" + stage.DeletedSuffix(g))
		c.delete("a")
		if view := c.nodes[1].Host.View(); view.StageOf(g) != stage.Deleted || view.StageOf(squatter) != stage.Live {
			t.Errorf("the keyspaces are %v", view.Keyspaces())
		}
	})
}

func TestNamesakesRememberAPurgedTenant(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		first := c.createBackedUp("a")
		restored := c.replace(c.nodes[1], "a", first).Group
		c.delete("a")
		second := c.create("a")
		view := c.nodes[1].Host.View()
		want := []read.Namesake{
			{Group: first, Tenant: view.TenantOf(first), Lineage: 0, HasData: true},
			{Group: restored, Tenant: view.TenantOf(first), Lineage: 0, HasData: true},
			{Group: second, Tenant: view.TenantOf(second), Lineage: 0, HasData: true},
		}
		check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "a"))

		// At first, no catalog has been saved since the deletion has ended. At last, many have.
		for _, deletions := range []int{0, 0, 1, 40} {
			for range deletions {
				c.create("b")
				c.delete("b")
			}
			if got, err := c.reader().Namesakes(t.Context(), "a"); err != nil || !slices.Equal(got, want) {
				t.Errorf("%+v, %v; want %+v", got, err, want)
			}
			_, err := c.reader().Purge(t.Context(), []flotilla.GroupID{second})
			check(t, err)
			want[2].HasData = false
		}
	})
}

// Below level 10 a reservation knows no tenant, so the backup must tell who was the last.
func TestAPurgeMakesNoEarlierTenantTheLastOwner(t *testing.T) {
	simulateAt(t, level.Version09, 1, func(t *testing.T, c *cluster) {
		first := c.createBackedUp("a")
		c.delete("a")
		claimsName := func() bool {
			policy, err := c.reader().Terms(t.Context(), "a", first)
			check(t, err)
			return policy.Provenance.LastBelow != 0
		}
		if !claimsName() {
			t.Error("the only tenant is not the last")
		}

		// This version gives no used name at that level, so send the command of an older one.
		var second flotilla.GroupID
		c.retry(func(ctx context.Context, s *ship.Shipper) error {
			create := catalog.CreateGroup{Kind: catalog.KeyspaceKind, Name: "a", Voters: []flotilla.NodeID{1}}
			_, err := s.Host.Group(0).Propose(ctx, create.Append(nil))
			second, _ = s.Host.View().Keyspace("a")
			return err
		})
		c.configure(catalog.Backup{})
		c.delete("a")
		_, err := c.reader().Purge(t.Context(), []flotilla.GroupID{second})
		check(t, err)
		if claimsName() {
			t.Error("the first tenant would get the name, which the second's certificates open")
		}
	})
}

// latestVerdicts returns what VerifyLatest says of the keyspace g, if it gets that one's hash.
func (c *cluster) latestVerdicts(g flotilla.GroupID) []read.Verdict {
	c.t.Helper()
	host := c.nodes[1].Host
	hash, err := host.Admin().HashKeyspace(c.t.Context(), host.View().NameOf(g))
	check(c.t, err)
	return c.verdictsOn(g, hash)
}

func (c *cluster) verdictsOn(g flotilla.GroupID, hash flotilla.StateHash) (verdicts []read.Verdict) {
	c.t.Helper()
	live := map[flotilla.GroupID]flotilla.StateHash{g: hash}
	check(c.t, c.reader().VerifyLatest(c.t.Context(), "", live, func(v read.Verdict) {
		if v.Group == g {
			verdicts = append(verdicts, v)
		}
	}))
	return verdicts
}

// The command takes a running keyspace without a verdict for one whose objects are missing.
func TestVerifyLatestChecksAKeptKeyspaceThatRuns(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		kept := c.createBackedUp("a")
		c.putAndShip(kept, "kept")
		c.setAside("a")
		c.createBackedUp("a")
		c.wait(2 * contents.ShipInterval)
		if got := c.latestVerdicts(kept); len(got) != 1 || got[0].Err != nil || !got[0].Live {
			t.Errorf("the verdicts are %+v", got)
		}

		c.sort()
		check(t, os.RemoveAll(c.files(fmt.Sprint("keyspaces/a/", kept))[0]))
		isMissingBase := func(v read.Verdict) bool { return strings.Contains(fmt.Sprint(v.Err), "has no base snapshot") }
		if got := c.latestVerdicts(kept); !slices.ContainsFunc(got, isMissingBase) {
			t.Errorf("without its objects, the verdicts are %+v", got)
		}
	})
}
