package failover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

const (
	siteA = "https://a:2379"
	// lostWait is how long a cluster asks a lost source.
	lostWait = 6 * time.Second
)

// fakeCluster answers by the name of a keyspace. One that begins with "served" has a source that
// answers, "copying" has no data, "hung" gets no answer, "flaky" aborts its first switch, "etcd"
// follows another source, and "twin" follows the keyspace a. The dry run of "unchecked" fails.
type fakeCluster struct {
	names, suspended []string
	// plan, if set, answers for a cluster with a declaration.
	plan func(ops.StandbyRequest) ops.StandbyPlan
	// group is the group of every keyspace. link and linkErr are the answer to ShowLink.
	group   wire.GroupID
	link    ops.Link
	linkErr error
	// switchErrs end the first switches, one each. Unless it is nil, later ones fail a check.
	switchErrs []error

	mu               sync.Mutex
	switched         map[string]time.Time
	aborted          bool
	running, busiest int
	requests         []ops.SwitchRequest
}

func newFakeCluster(names ...string) *fakeCluster {
	return &fakeCluster{names: names, switched: map[string]time.Time{}}
}

func (c *fakeCluster) Keyspaces(context.Context) (list []protocol.KeyspaceStatus, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range c.names {
		l := &protocol.KeyspaceLink{State: "following", Source: []string{siteA + "/keyspace/" + name}}
		if strings.HasPrefix(name, "etcd") {
			l.Source = []string{"https://etcd:2379"}
		}
		if name == "twin" {
			l.Source = []string{siteA + "/keyspace/a"}
		}
		if _, done := c.switched[name]; done {
			l.State = "switched"
		}
		k := protocol.KeyspaceStatus{Name: name, Group: c.group, Measured: true, Link: l}
		if slices.Contains(c.suspended, name) {
			k.State = protocol.GroupSuspended
		}
		list = append(list, k)
	}
	return append(list, protocol.KeyspaceStatus{Name: "own", Measured: true}), nil
}

func (c *fakeCluster) Command(ctx context.Context, command string, request []byte) ([]byte, error) {
	if command == ops.ShowStandby.Name {
		q, err := ops.ShowStandby.DecodeRequest(request)
		if err != nil {
			return nil, err
		}
		return ops.ShowStandby.EncodeReply(c.plan(q))
	}

	if command == ops.ShowLink.Name {
		reply, err := ops.ShowLink.EncodeReply(c.link)
		return reply, errors.Join(err, c.linkErr)
	}

	q, err := ops.Switch.DecodeRequest(request)
	if err != nil {
		return nil, err
	}

	is := func(prefix string) bool { return strings.HasPrefix(q.Keyspace, prefix) }
	work := 10 * time.Millisecond
	if is("hung") {
		work = time.Hour
	} else if q.SourceLost {
		work = lostWait
	}

	c.mu.Lock()
	c.running++
	c.busiest, c.requests = max(c.busiest, c.running), append(c.requests, q)
	c.mu.Unlock()
	err = syncutil.Sleep(ctx, work)
	c.mu.Lock()
	defer c.mu.Unlock()

	c.running--
	var r ops.Switchover
	switch {
	case err != nil:
		return nil, err
	case is("served") && q.SourceLost:
		r.Checks = []ops.Check{{Name: "source", Verdict: "failed"}}
	case is("copying"):
		r.Checks = []ops.Check{{Name: "state", Verdict: "failed"}}
	case is("unchecked") && strings.HasSuffix(command, "--dry-run"):
		return nil, errors.New("no leader")
	case strings.HasSuffix(command, "--dry-run"):
	case len(c.switchErrs) > 0:
		err, c.switchErrs = c.switchErrs[0], c.switchErrs[1:]
		return nil, err
	case c.switchErrs != nil:
		r.Checks = []ops.Check{{Name: "source", Verdict: "failed"}}
	case is("flaky") && !c.aborted:
		c.aborted = true
		return nil, errors.New("aborted")
	default:
		r.Switched, c.switched[q.Keyspace] = true, time.Now()
	}
	return ops.Switch.EncodeReply(r)
}

func (c *fakeCluster) failOver(ctx context.Context, o Options) (*Site, error) {
	site, err := Find(ctx, c, Choice{Following: []string{siteA}, SourceLost: o.Request.SourceLost})
	if err != nil {
		return nil, err
	}
	return site, site.Switch(ctx, o)
}

func namesOf(tenants []*Tenant) string {
	var names []string
	for _, t := range tenants {
		names = append(names, t.Name)
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func numbered(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("t", i))
	}
	return names
}

var lost = ops.SwitchRequest{SourceLost: true}

func TestWhichKeyspacesSwitch(t *testing.T) {
	declined := errors.New("declined")
	for name, c := range map[string]struct {
		keyspaces        string
		options          Options
		switched, failed string
		err              error
	}{
		"planned":                           {"a b etcd", Options{}, "a b", "", nil},
		"planned, and one is aborted once":  {"a flaky", Options{}, "a flaky", "", nil},
		"planned, and one is not ready":     {"a copying", Options{}, "", "copying", ErrNotReady},
		"the same with --partial":           {"a copying", Options{Partial: true}, "a", "copying", nil},
		"a dry run":                         {"a b", Options{DryRun: true}, "", "", nil},
		"a dry run without the source":      {"a b", Options{DryRun: true, Request: lost}, "", "", nil},
		"not confirmed":                     {"a b", Options{Confirm: func([]*Tenant) error { return declined }}, "", "", declined},
		"lost, and most have trouble":       {"a copying1 copying2 hung served etcd", Options{Request: lost}, "a", "copying1 copying2 hung served", nil},
		"said to be lost, but serving most": {"a hung served1 served2", Options{Request: lost}, "", "hung served1 served2", ErrNotLost},
		"that with --partial":               {"a served1 served2", Options{Request: lost, Partial: true}, "a", "served1 served2", nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newFakeCluster(strings.Fields(c.keyspaces)...)
				site, err := cluster.failOver(t.Context(), c.options)
				if !errors.Is(err, c.err) {
					t.Fatalf("got the error %v, want %v", err, c.err)
				}
				switched := strings.Join(slices.Sorted(maps.Keys(cluster.switched)), " ")
				failed := namesOf(site.Filter((*Tenant).Failed))
				reported := namesOf(site.Filter(func(t *Tenant) bool { return t.Switched }))
				if switched != c.switched || reported != c.switched || failed != c.failed {
					t.Errorf("switched %q, reported as %q, and failed %q; want %q and %q",
						switched, reported, failed, c.switched, c.failed)
				}
			})
		})
	}
}

// The program exits with 8 only if no change is noted.
func TestASwitchThatMayHaveLeftAFenceCountsAsAChange(t *testing.T) {
	aborted := &wire.Error{Code: wire.CodeConflict, Detail: "the source may still be fenced"}
	noLeader := &wire.Error{Code: wire.CodeNoLeader}
	for name, c := range map[string]struct {
		errs    []error
		changed bool
	}{
		"aborted, and then refused": {[]error{aborted}, true},
		"aborted in the last round": {[]error{noLeader, noLeader, aborted}, true},
		"refused by a check":        {[]error{}, false},
		"without a leader":          {[]error{noLeader, noLeader, noLeader}, false},
		"forbidden":                 {[]error{&wire.Error{Code: wire.CodeForbidden}}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster := newFakeCluster("a")
			cluster.switchErrs = c.errs
			ctx, changes := ops.TrackChanges(t.Context())
			site, err := cluster.failOver(ctx, Options{})
			testenv.Must(t, err)
			if a := site.Tenants[0]; !a.Failed() || changes.Made() != c.changed {
				t.Errorf("%s: a change is noted: %t, after %+v", name, changes.Made(), a)
			}
		})
	}
}

// A standby that copies its source again keeps the old copy for a day. The keyspaces of the fake
// cluster are all of group 0.
func TestAnOldCopyIsNoPartOfTheSite(t *testing.T) {
	site, err := Find(
		t.Context(),
		newFakeCluster("a", "a-replaced-0", "b-replaced-7"),
		Choice{Following: []string{siteA}},
	)
	if err != nil {
		t.Fatal(err)
	}
	if len(site.Tenants) != 2 || site.Tenants[0].Name != "a" || site.Tenants[1].Name != "b-replaced-7" {
		t.Errorf("the site has %s", namesOf(site.Tenants))
	}
}

func TestPromotionsWaitSideBySideAndNotForAHungKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, began := newFakeCluster(append(numbered(1000), "hung")...), time.Now()
		_, err := cluster.failOver(t.Context(), Options{Request: lost})
		if err != nil || len(cluster.switched) != 1000 {
			t.Fatalf("%d have switched: %v", len(cluster.switched), err)
		}
		last := slices.MaxFunc(slices.Collect(maps.Values(cluster.switched)), time.Time.Compare).Sub(began)
		if last > 3*lostWait {
			t.Errorf("the last keyspace was promoted after %v", last)
		}
	})
}

func TestAPromotionWithoutADryRunNamesTheGroupThatWasFound(t *testing.T) {
	for name, c := range map[string]struct {
		link    ops.Link
		linkErr error
		want    []wire.GroupID
	}{
		"a newer copy has the name": {ops.Link{Group: 8}, nil, []wire.GroupID{7}},
		"no order may name a group": {ops.Link{}, nil, []wire.GroupID{0}},
		"the link cannot be read":   {ops.Link{}, errors.New("no leader"), nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster := newFakeCluster("unchecked")
			cluster.group, cluster.link, cluster.linkErr = 7, c.link, c.linkErr
			site, err := cluster.failOver(t.Context(), Options{Request: lost})
			testenv.Must(t, err)

			var named []wire.GroupID
			for _, promotion := range cluster.requests[1:] {
				named = append(named, promotion.For)
			}
			if err := site.Tenants[0].Err; !slices.Equal(named, c.want) || !errors.Is(err, c.linkErr) {
				t.Errorf("%s: the promotions name %v, want %v: %v", name, named, c.want, err)
			}
		})
	}
}

func TestInterruptedFailoverGoesOnWithTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeCluster(numbered(100)...)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		site, _ := cluster.failOver(ctx, Options{Confirm: func([]*Tenant) error {
			time.AfterFunc(25*time.Millisecond, cancel) // during the third wave of switches
			return nil
		}})
		left := 100 - len(cluster.switched)
		if failed := site.Filter((*Tenant).Failed); left == 0 || left == 100 || len(failed) != left {
			t.Fatalf("%d keyspaces are left, and %d are reported", left, len(failed))
		}

		cluster.requests = nil
		_, err := cluster.failOver(t.Context(), Options{})
		if err != nil || len(cluster.switched) != 100 || len(cluster.requests) != 2*left {
			t.Errorf("%d have switched, by %d requests for the %d that were left: %v",
				len(cluster.switched), len(cluster.requests), left, err)
		}
		if cluster.busiest != maxSwitches {
			t.Errorf("%d commands ran at once", cluster.busiest)
		}
	})
}

func TestOnlyAQuietPeriodForbidsWritersAndOnlyTheDryRunCompares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, quiet := range []uint32{0, 1000} {
			cluster := newFakeCluster("a")
			_, err := cluster.failOver(t.Context(), Options{Request: ops.SwitchRequest{QuietMS: quiet}})
			want := []ops.SwitchRequest{
				{Keyspace: "a", QuietMS: quiet, Failover: quiet == 0},
				{Keyspace: "a", QuietMS: quiet, Failover: quiet == 0, Rehearsed: true},
			}
			if err != nil || !slices.Equal(cluster.requests, want) {
				t.Errorf("got %+v, %v; want %+v", cluster.requests, err, want)
			}
		}
	})
}

func TestTheDeclarationChoosesTheKeyspaces(t *testing.T) {
	declared := catalog.Standby{Of: []string{siteA}, Except: []string{"excepted"}}
	for name, c := range map[string]struct {
		plan             ops.StandbyPlan
		lost             bool
		switched, failed string
		err              error
	}{
		"none":                            {ops.StandbyPlan{}, false, "", "", ErrUndeclared},
		"all are current":                 {ops.StandbyPlan{Declared: declared}, false, "a b", "", nil},
		"a copy has other addresses":      {ops.StandbyPlan{Declared: declared, Current: []string{"a", "b", "etcd"}}, false, "a b etcd", "", nil},
		"one was deleted at the source":   {ops.StandbyPlan{Declared: declared, Orphans: []string{"b"}}, true, "a", "", nil},
		"one has no copy":                 {ops.StandbyPlan{Declared: declared, Copy: []string{"new"}}, false, "", "new", ErrNotReady},
		"one lacks a change of access":    {ops.StandbyPlan{Declared: declared, Update: []string{"b"}}, false, "", "b", ErrNotReady},
		"a name is taken":                 {ops.StandbyPlan{Declared: declared, Conflicts: []string{"etcd"}}, false, "", "etcd", ErrNotReady},
		"those three after a loss":        {ops.StandbyPlan{Declared: declared, Copy: []string{"a", "new"}, Update: []string{"b"}, Conflicts: []string{"etcd"}}, true, "a b", "etcd new", nil},
		"the source has no list of names": {ops.StandbyPlan{Declared: declared, Failure: "down"}, false, "", "", ErrUnreadable},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newFakeCluster("a", "b", "etcd", "excepted", "twin")
				cluster.plan = func(q ops.StandbyRequest) ops.StandbyPlan {
					if q.Cached != c.lost {
						t.Errorf("asked with %+v", q)
					}
					return c.plan
				}
				failed := ""
				site, err := Find(t.Context(), cluster, Choice{SourceLost: c.lost})
				if err == nil {
					err = site.Switch(t.Context(), Options{Request: ops.SwitchRequest{SourceLost: c.lost}})
					failed = namesOf(site.Filter((*Tenant).Failed))
				}

				switched := strings.Join(slices.Sorted(maps.Keys(cluster.switched)), " ")
				if switched != c.switched || failed != c.failed || !errors.Is(err, c.err) {
					t.Errorf("switched %q, failed %q, error %v; want %q, %q, %v",
						switched, failed, err, c.switched, c.failed, c.err)
				}
			})
		})
	}
}

func TestPlannedFailoverWaitsForAKeyspaceThatWasJustCreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, copied := newFakeCluster("a"), time.Now().Add(4*time.Second)
		cluster.plan = func(ops.StandbyRequest) ops.StandbyPlan {
			p := ops.StandbyPlan{Declared: catalog.Standby{Of: []string{siteA}}}
			if time.Now().Before(copied) {
				p.Copy = []string{"new"}
			} else {
				cluster.names = []string{"a", "new"}
			}
			return p
		}
		site, err := Find(t.Context(), cluster, Choice{})
		if err != nil {
			t.Fatal(err)
		}
		if err := site.Switch(t.Context(), Options{}); err != nil || len(cluster.switched) != 2 {
			t.Errorf("switched %v: %v", cluster.switched, err)
		}
	})
}

func TestPlannedFailoverNamesAKeyspaceThatWasCreatedMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeCluster("a")
		plan := ops.StandbyPlan{Declared: catalog.Standby{Of: []string{siteA}}}
		cluster.plan = func(ops.StandbyRequest) ops.StandbyPlan { return plan }
		site, err := Find(t.Context(), cluster, Choice{})
		if err != nil {
			t.Fatal(err)
		}
		plan.Current = []string{"late"}
		err = site.Switch(t.Context(), Options{})
		failed := namesOf(site.Filter((*Tenant).Failed))
		if err != nil || len(cluster.switched) != 1 || failed != "late" {
			t.Errorf("switched %v, failed %q: %v", cluster.switched, failed, err)
		}
	})
}

// A restore that was given up leaves its keyspace behind for a while, with the link that the backup
// had. A tenant's name may look the same.
func TestAnAbandonedRestoreIsNoPartOfTheSite(t *testing.T) {
	cluster := newFakeCluster("a", "a-restoring-abcdef", "db-restoring-backup", "off-restoring-backup")
	cluster.suspended = []string{"a-restoring-abcdef", "off-restoring-backup"}
	cluster.plan = func(ops.StandbyRequest) ops.StandbyPlan {
		return ops.StandbyPlan{
			Declared: catalog.Standby{Of: []string{siteA}},
			Current:  []string{"a", "db-restoring-backup", "off-restoring-backup"},
		}
	}
	for want, choice := range map[string]Choice{
		"a db-restoring-backup":                      {Following: []string{siteA}},
		"a db-restoring-backup off-restoring-backup": {},
	} {
		site, err := Find(t.Context(), cluster, choice)
		if err != nil {
			t.Fatal(err)
		}
		if got := namesOf(site.Tenants); got != want {
			t.Errorf("the site has %q, want %q", got, want)
		}
	}
}
