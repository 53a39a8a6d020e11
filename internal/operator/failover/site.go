package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// The errors of Find.
var (
	ErrUndeclared = errors.New("this cluster is not declared to be the standby of a site")
	ErrNoFollower = errors.New("no keyspace follows")
	ErrUnreadable = errors.New("the keyspaces of the source cannot be listed")
)

const (
	// settleTimeout is how long a planned failover waits for the standby to copy the latest changes
	// to the source's keyspaces and their settings. That takes the standby three seconds, plus the
	// time to copy any new keyspace. The failover checks every settleInterval.
	settleTimeout  = 15 * time.Second
	settleInterval = time.Second
	// findTimeout bounds Find. It allows for settleTimeout, for a last read of a source that hangs,
	// and for the list of keyspaces.
	findTimeout = settleTimeout + 2*protocol.MaxTimeout
)

// Cluster is the cluster that is to take over. A *client.Client is one. Its methods block, and are
// called concurrently.
type Cluster interface {
	ops.Sender
	Keyspaces(context.Context) ([]protocol.KeyspaceStatus, error)
}

// Choice says which site Find looks for.
type Choice struct {
	// Following has URLs of the source cluster. It is for keyspaces that an operator has told to
	// follow one by one. If it is empty, the source is the cluster of which this cluster is
	// declared to be the standby.
	Following []string
	// SourceLost keeps Find from waiting for the source.
	SourceLost bool
}

// Site is a source cluster, and the keyspaces of this cluster that follow it or have switched from
// it. A keyspace follows by copying the writes of its original at the source. Its link holds the
// source's URLs and the state of the copying. To switch is to stop following, and to take the
// clients' writes in place of the original. A failover switches all keyspaces of a site. It is
// "planned" if the source is still running.
//
// There are two ways to say which keyspaces belong to a site. If the cluster is declared to be the
// source's standby, the declaration has the source's addresses and says which names it covers. The
// cluster then gives a plan, which compares its keyspaces with those of the source. Otherwise the
// operator gives addresses, and the site has the keyspaces whose links lead there.
//
// Each keyspace becomes a Tenant, which is in one of these states:
//   - Pending: the failover is to switch it.
//   - Switched already.
//   - Skipped: it is left out on purpose.
//   - Absent: it should be switched, but has no usable copy. It counts as pending, and fails.
type Site struct {
	// Source has the URLs of the source cluster.
	Source []string
	// Tenants is sorted by how far each keyspace lags behind its original, the greatest lag first.
	Tenants []*Tenant
	// Notes are sentences for the operator about the whole site.
	Notes []string
	// Progress, if set, is called when n of total keyspaces have finished a step. done names the
	// step with a word such as "checked". The calls do not overlap.
	Progress func(done string, n, total int)

	cluster Cluster
	// declared says that the cluster's declaration has chosen the keyspaces.
	declared bool
}

// Tenant is a keyspace of a site. Switchover and Err are the result of the last command that the
// failover has sent for it. Switchover says whether the keyspace has Switched, and lists the checks
// that were made for the switch.
type Tenant struct {
	Name string
	ops.Switchover
	Err error
	// Skipped says why a failover leaves the keyspace out, or is empty.
	Skipped string

	// absent says that there is no copy to switch. Switchover then has one failed check, which
	// gives the reason.
	absent bool
	lagMS  int64
	// urls are those of the keyspace's link.
	urls []string
	// checkedGroup is the group that the dry run has checked, or 0. No other group is switched.
	checkedGroup wire.GroupID
	// foundGroup is the group that had the name at the time of Find.
	foundGroup wire.GroupID
	// unchecked says that the keyspace is promoted although its dry run has given no result.
	unchecked bool
}

// Pending reports whether a failover has yet to switch t.
func (t *Tenant) Pending() bool { return !t.Switched && t.Skipped == "" }

// Failed reports whether the last command for t has ended with an error or a failed check.
func (t *Tenant) Failed() bool { return t.Err != nil || t.Failure() != nil }

// Find returns the site that choice describes, with its keyspaces. A keyspace that follows another
// source is either left out or skipped. Find gives up after findTimeout.
func Find(ctx context.Context, c Cluster, choice Choice) (*Site, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, findTimeout, protocol.NoAnswer(findTimeout))
	defer cancel()
	s := &Site{Source: choice.Following, cluster: c}
	var plan ops.StandbyPlan
	if len(choice.Following) == 0 {
		var err error
		plan, err = readPlan(ctx, c, choice)
		if err != nil {
			return nil, err
		}
		s.Source = plan.Declared.Of
		s.Notes = slices.Concat(plan.Problems, plan.Warnings)
		s.declared = true
	}

	keyspaces, err := c.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}

	copies := slices.Concat(plan.Current, plan.Update)
	for _, k := range keyspaces {
		s.addKeyspace(k, &plan, copies)
	}

	switch {
	case s.declared:
		s.applyPlan(plan, choice)
	case len(s.Tenants) == 0:
		return nil, fmt.Errorf("%w %s", ErrNoFollower, strings.Join(s.Source, ","))
	}
	// Failure says why the source could not be read. That matters only if something is left
	// to switch.
	if plan.Failure != "" && slices.ContainsFunc(s.Tenants, (*Tenant).Pending) {
		return nil, fmt.Errorf("%w: %s", ErrUnreadable, plan.Failure)
	}

	slices.SortStableFunc(s.Tenants, func(a, b *Tenant) int {
		return cmp.Compare(b.lagMS, a.lagMS)
	})
	return s, nil
}

// addKeyspace adds a Tenant for the keyspace k of this cluster, if k belongs to the site or may
// belong to it. copies has the names that the plan lists as complete copies.
//
// The plan has lists of names: Current keyspaces have an up-to-date copy here, Update ones have a
// copy whose settings are out of date, Copy ones have no complete copy yet, and Conflicts cannot
// get one. Orphans are copies whose original was deleted. Without a declaration the plan is empty.
func (s *Site) addKeyspace(k protocol.KeyspaceStatus, plan *ops.StandbyPlan, copies []string) {
	// Leave out a copy that a newer one has replaced, and what an unfinished restore has built.
	// They have a link, but have no clients and cannot switch. The plan lists only true tenants.
	if serving.IsSetAside(k) && !slices.Contains(copies, k.Name) {
		return
	}
	if k.Link != nil {
		if t := s.tenantByLink(k, plan, copies); t != nil {
			t.foundGroup = k.Group
			s.Tenants = append(s.Tenants, t)
			return
		}
	}
	if k.Measured {
		// A replica has reported, so the keyspace is known not to follow this site.
		return
	}

	// No replica has reported, so the link is unknown.
	if plan.Declared.Covers(k.Name) {
		s.Tenants = append(s.Tenants, absentTenant(k.Name, "none of its replicas answers: see `flotilla status`"))
	} else if !s.declared {
		s.Notes = append(s.Notes, fmt.Sprintf(
			"keyspace %s is left out, because none of its replicas says whether it has a source",
			k.Name,
		))
	}
}

// OtherAddresses is why a keyspace is skipped although the declaration covers it.
const OtherAddresses = "it follows other addresses than those of the declaration"

// tenantByLink returns the Tenant for a keyspace that has a link, or nil if neither the link nor
// the declaration connects the keyspace with this site.
func (s *Site) tenantByLink(k protocol.KeyspaceStatus, plan *ops.StandbyPlan, copies []string) *Tenant {
	// The plan's word counts, even if the link has other addresses than the declaration.
	if slices.Contains(copies, k.Name) {
		return tenantOf(k)
	}
	if linkwire.ShareAMember(k.Link.Source, s.Source) {
		t := tenantOf(k)
		// If the plan lists other copies, it could compare the ids of the two clusters, and has not
		// found k to be a copy. An additional follower must not take its original's place.
		isAnother := len(copies) > 0
		if s.declared && !t.Switched && !linkwire.FollowsOriginal(k.Link.Source, s.Source, k.Name, isAnother) {
			t.Skipped = "it does not follow the source's keyspace of its own name"
		}
		return t
	}
	hasSwitched := k.Link.State == linkwire.Switched.String()
	if !hasSwitched && plan.Declared.Covers(k.Name) {
		return &Tenant{Name: k.Name, Skipped: OtherAddresses}
	}
	return nil
}

// readPlan returns the plan, which says what the cluster lacks as a standby. Before a planned
// failover, it gives the cluster a moment to copy what has just changed at the source, so that no
// new keyspace, CA or suspension is left behind. If the source is lost, it returns the last plan
// that the cluster has made.
func readPlan(ctx context.Context, c Cluster, choice Choice) (ops.StandbyPlan, error) {
	for end := time.Now().Add(settleTimeout); ; {
		plan, err := ops.ShowStandby.Call(ctx, c, ops.StandbyRequest{Cached: choice.SourceLost})
		switch {
		case err != nil:
			return plan, err
		case plan.Declared.IsZero():
			return plan, ErrUndeclared
		case choice.SourceLost, len(plan.Copy)+len(plan.Update) == 0, time.Now().After(end):
			return plan, nil
		}
		if err := syncutil.Sleep(ctx, settleInterval); err != nil {
			return plan, err
		}
	}
}

// applyPlan marks the keyspaces that a declared failover skips. It also adds a failed Tenant for
// each keyspace of the source that the cluster cannot take over.
func (s *Site) applyPlan(plan ops.StandbyPlan, choice Choice) {
	byName := map[string]*Tenant{}
	for _, t := range s.Tenants {
		byName[t.Name] = t
		switch {
		case t.Switched:
		case !plan.Declared.Covers(t.Name):
			t.Skipped = "the declaration does not cover it: switch it by its name"
		case slices.Contains(plan.Orphans, t.Name):
			t.Skipped = "it was deleted at the source"
		}
	}

	// fail makes each named keyspace a Tenant that cannot switch, for the reason why.
	fail := func(names []string, why string) {
		for _, name := range names {
			if t := byName[name]; t == nil {
				s.Tenants = append(s.Tenants, absentTenant(name, why))
			} else if !choice.SourceLost || t.Skipped != "" {
				// Replace the Tenant that Find has made. If the source is lost, a Tenant that is
				// not skipped stays instead: the plan is then an old one, and the copy may have
				// been made since.
				*t = *absentTenant(name, why)
			}
		}
	}
	if choice.SourceLost {
		fail(slices.Concat(plan.Copy, plan.Conflicts), "it has no copy here: restore it from the source's backup with `flotilla keyspace restore --from`")
		return
	}
	fail(plan.Copy, "its first copy is not complete: wait until `flotilla status` stops warning of that")
	fail(plan.Conflicts, "it gets no copy here: see `flotilla status`")
	fail(plan.Update, "it lacks the latest quota, settings or access of its original: see `flotilla status`")
}

// addLatecomers adds a failed Tenant for each keyspace that was created at the source since Find.
// Otherwise it would stay behind unnoticed.
func (s *Site) addLatecomers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, protocol.MaxTimeout)
	defer cancel()
	plan, err := ops.ShowStandby.Call(ctx, s.cluster, ops.StandbyRequest{})
	if err != nil || plan.Failure != "" {
		s.Notes = append(s.Notes, "the source could not be asked for keyspaces that were created meanwhile: run the command again")
	}
	for _, name := range slices.Concat(plan.Copy, plan.Update, plan.Current) {
		if !slices.ContainsFunc(s.Tenants, func(t *Tenant) bool { return t.Name == name }) {
			s.Tenants = append(s.Tenants, absentTenant(name, "it was created at the source during the failover"))
		}
	}
}

// absentTenant returns a Tenant that has no copy to switch, for the reason why.
func absentTenant(name, why string) *Tenant {
	return &Tenant{
		Name:   name,
		absent: true,
		Checks: []ops.Check{{Name: "copy", Verdict: "failed", Detail: why}},
	}
}

// tenantOf returns the Tenant for a keyspace that has a link.
func tenantOf(k protocol.KeyspaceStatus) *Tenant {
	t := &Tenant{Name: k.Name, lagMS: k.Link.LagMS, urls: k.Link.Source}
	if k.Link.State == linkwire.Switched.String() {
		t.Switched = true
		t.Final = k.Link.FinalRevision
		t.Revision = k.Revision
	} else if !k.Link.Measured {
		// No leader has measured the lag, so sort the keyspace first.
		t.lagMS = math.MaxInt64
	}
	return t
}

// Filter returns the keyspaces that meet a condition, in a slice of their own.
func (s *Site) Filter(met func(*Tenant) bool) []*Tenant {
	return slices.DeleteFunc(slices.Clone(s.Tenants), func(t *Tenant) bool { return !met(t) })
}

// callEach calls do for the tenants, up to limit at a time, and stores each error in its Tenant. It
// does not call do for an absent tenant. Once ctx has ended, the remaining tenants get its cause as
// their error. progressWord names this step for Progress.
func (s *Site) callEach(
	ctx context.Context,
	progressWord string,
	tenants []*Tenant,
	limit int,
	do func(context.Context, *Tenant) error,
) {
	var (
		running errgroup.Group
		mu      sync.Mutex
		n       int
	)
	running.SetLimit(limit)
	for _, t := range tenants {
		running.Go(func() error {
			t.Err = context.Cause(ctx)
			if t.Err == nil && !t.absent {
				t.Err = do(ctx, t)
			}
			mu.Lock()
			defer mu.Unlock()
			n++
			if s.Progress != nil {
				s.Progress(progressWord, n, len(tenants))
			}
			return nil
		})
	}
	_ = running.Wait() // the errors are in the tenants
}
