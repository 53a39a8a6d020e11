//go:build integration

package backup_test

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7/pkg/lifecycle"

	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/storage"
)

func ruleOf(r lifecycle.Rule, filter lifecycle.Filter) []lifecycle.Rule {
	r.ID, r.Status, r.RuleFilter = "rule", "Enabled", filter
	return []lifecycle.Rule{r}
}

func moveTo(class string) lifecycle.Rule {
	return lifecycle.Rule{Transition: lifecycle.Transition{Days: 30, StorageClass: class}}
}

// Under each rule, an audit calls a keyspace whole exactly if it can be restored, and the newest
// state comes back.
func TestAuditTellsTheTruthUnderLifecycleRules(t *testing.T) {
	var (
		all      lifecycle.Filter
		allSizes = lifecycle.Filter{ObjectSizeGreaterThan: 1}
		expire   = lifecycle.Rule{Expiration: lifecycle.Expiration{Days: 30}}
		tidy     = lifecycle.Rule{
			Expiration:                     lifecycle.Expiration{DeleteMarker: true},
			NoncurrentVersionTransition:    lifecycle.NoncurrentVersionTransition{NoncurrentDays: 1, StorageClass: "GLACIER"},
			NoncurrentVersionExpiration:    lifecycle.NoncurrentVersionExpiration{NoncurrentDays: 7},
			AbortIncompleteMultipartUpload: lifecycle.AbortIncompleteMultipartUpload{DaysAfterInitiation: 1},
		}
		elsewhere = slices.Concat(
			ruleOf(expire, lifecycle.Filter{Prefix: "logs/"}),
			ruleOf(expire, lifecycle.Filter{Tag: lifecycle.Tag{Key: "temporary", Value: "yes"}}),
		)
	)
	type bucket = s3test.Lifecycle
	for name, x := range map[string]struct {
		bucket *bucket
		// lost are the keyspaces that cannot be restored after the rules have struck.
		lost string
		// warns is the next step of the lasting warning.
		warns string
	}{
		"expiration":          {&bucket{Rules: ruleOf(expire, all)}, "large small", "remove_rule"},
		"delete markers":      {&bucket{Rules: ruleOf(expire, all), Versioned: true}, "large small", "remove_rule"},
		"archive":             {&bucket{Rules: ruleOf(moveTo("GLACIER"), all)}, "large", "remove_rule"},
		"archive, all sizes":  {&bucket{Rules: ruleOf(moveTo("DEEP_ARCHIVE"), allSizes), HideRules: true}, "large small", "restore_objects"},
		"archive tier":        {&bucket{Rules: ruleOf(moveTo("INTELLIGENT_TIERING"), all), ArchiveTierDays: 90}, "large", "restore_objects"},
		"readable classes":    {&bucket{Rules: slices.Concat(ruleOf(moveTo("GLACIER_IR"), allSizes), ruleOf(moveTo("INTELLIGENT_TIERING"), all))}, "", ""},
		"the manual's rules":  {&bucket{Rules: ruleOf(tidy, all), Versioned: true}, "", ""},
		"filters that differ": {&bucket{Rules: elsewhere}, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, c *cluster) {
				c.startWithS3(x.bucket.Serve)
				noise := make([]byte, 160<<10)
				_, _ = rand.Read(noise) // rand.Read never fails.
				want := map[string]recordedState{
					"large": c.apply(c.create("large"), put("k", string(noise), 0)),
					"small": c.apply(c.create("small"), put("k", "v", 0)),
				}
				c.configureS3(local.DefaultKeep)
				c.sort()
				c.auditNow()
				c.wait(time.Second)
				x.bucket.Pass(100)

				restorable := map[string]bool{}
				if r, err := backup.Open(t.Context(), c.source); err == nil {
					for name := range want {
						s, err := r.Restore(t.Context(), name, contents.Moment{})
						restorable[name] = err == nil && s.Close() == nil
					}
					r.Close()
				}

				struck := time.Now()
				if slices.Contains(c.auditNow(), "backup_incomplete") != (x.lost != "") {
					t.Errorf("status has %v", c.findings())
				}
				for name := range want {
					g, _ := c.nodes[1].Host.View().Keyspace(name)
					whole := !c.nodes[1].Reporter.KeyspaceStatus(g).Whole.Before(struck.Truncate(time.Millisecond))
					if whole != restorable[name] || whole == strings.Contains(x.lost, name) {
						t.Errorf("%s is called whole: %v, and could be restored: %v", name, whole, restorable[name])
					}
				}

				c.wait(2 * contents.ShipInterval)
				found := c.auditNow()
				for name, state := range want {
					c.expect(name, contents.Moment{}, state)
				}
				_, next, _ := c.nodes[1].Audits.LifecycleWarning()
				if next.Name != x.warns || len(found) != min(len(x.warns), 1) {
					t.Errorf("after the refill, status has %v with %+v", found, next)
				}
				if tidies := x.bucket.Versioned && x.lost == ""; tidies {
					x.bucket.Pass(8)
					if x.bucket.Hidden() != 0 {
						t.Errorf("%d hidden objects are left", x.bucket.Hidden())
					}
				}

				// Following the advice ends the warning.
				x.bucket.Rules = nil
				x.bucket.Restore()
				if found := c.auditNow(); found != nil {
					t.Errorf("after the advice, status has %v", found)
				}
			})
		})
	}
}

func TestAnArchivedPackHoldsNothingUp(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		rules := ruleOf(moveTo("GLACIER"), lifecycle.Filter{ObjectSizeGreaterThan: 1})
		bucket := &s3test.Lifecycle{Rules: rules, HideRules: true}
		c.startWithS3(bucket.Serve)
		want := c.apply(c.create("a"), put("k", "v", 0))
		c.configureS3(local.DefaultKeep)
		bucket.Pass(30)

		began := time.Now()
		if _, err := c.restored("a", contents.Moment{}); !errors.Is(err, storage.ErrArchived) || time.Since(began) > time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		c.auditNow()
		c.wait(2 * contents.ShipInterval)
		c.sort()
		if found := c.auditNow(); !slices.Equal(found, []string{"backup_lifecycle"}) {
			t.Errorf("status has %v", found)
		}
		c.expect("a", contents.Moment{}, want)
	})
}

// A damaged pack is deleted once it is older than the retention. An archived one cannot be read
// either, but may have the only base of a keyspace.
func TestAnArchivedPackOutlastsTheRetention(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		rules := ruleOf(moveTo("GLACIER"), lifecycle.Filter{ObjectSizeGreaterThan: 1})
		bucket := &s3test.Lifecycle{Rules: rules, HideRules: true}
		c.startWithS3(bucket.Serve)
		c.apply(c.create("a"), put("k", "v", 0))
		c.configureS3(local.DefaultKeep)
		bucket.Pass(30)

		target := c.openTarget()
		packs := func() (keys []string) {
			for o, err := range target.Bucket.List(t.Context(), target.TimelineID.String()+"/packs/") {
				check(t, err)
				keys = append(keys, o.Key)
			}
			return keys
		}
		archived := packs()
		if len(archived) == 0 {
			t.Fatal("the bucket has no pack")
		}

		c.wait(2 * time.Second)
		target.Settings.KeepSeconds = 1
		c.retry(func(ctx context.Context, s *ship.Shipper) error { return s.Sorter.SortPacks(ctx, target) })
		if left := packs(); !slices.Contains(left, archived[0]) {
			t.Errorf("of the archived packs %v, sorting has left %v", archived, left)
		}
	})
}
