package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/keyspaces"
	"flotilla/server/link/source"
)

// Options name a source, and say how to follow it. A follower is a keyspace here that is kept equal
// to its source, and its link is the replicated record of that relation.
type Options struct {
	Endpoints []string
	// Credentials is the directory with the credentials for the source, or empty if none are
	// needed. It must exist on every node.
	Credentials string
	// Forward makes the keyspace pass its clients' writes on to the source.
	Forward bool
	// Quota is the keyspace's quota in bytes. If it is 0, a new keyspace gets a quota that fits the
	// source, and an existing keyspace keeps the quota that it has.
	Quota int64
	// Anew sets the keyspace's content aside, and copies the source from the beginning. It
	// overrides two refusals:
	//   - A follower is replaced even if the source does not continue the follower's history.
	//   - A fenced keyspace, which refuses writes because another keyspace has taken over from it,
	//     is replaced even if the source cannot prove that it is that other keyspace.
	//
	// A source that is known to be another tenant is refused all the same.
	Anew bool
	// NoAdvice skips the checks that run after a first copy, and that only produce notes about
	// limits, quota and fencing. It is for callers that show no notes.
	NoAdvice bool `record:",optional"`
}

var configureService = newLeaderService[linkwire.Source, peerrpc.None]("link.configure")

// Follow makes a keyspace that follows a source, and waits for its first copy. If ctx ends before
// that, the copying goes on. If the source is a flotilla cluster, and neither the URLs nor the
// credentials name one of its keyspaces, Follow takes the one called name.
//
// If the keyspace follows that source already, Follow changes the link's options. If the copy has
// diverged, that is, no longer matches the source, it is also replaced by a new one. If the source
// has taken over from the keyspace and fenced it, the roles are reversed, and the keyspace becomes
// a follower of that source (wayback.go).
func (m *Manager) Follow(ctx context.Context, name string, o Options) (flotilla.Imported, error) {
	const mayPassOn = true
	return m.follow(ctx, name, ops.Seen{}, o, mayPassOn)
}

// follow implements Follow. It asks the source for its identity. If a keyspace of that name exists,
// followAgain changes its link. Otherwise createFollower makes a new keyspace with the link.
//
// The copying is done by the keyspace's runner, which is the code that works on a link at the
// keyspace's leader. A runner does not fill its own group. It imports the copy as a new group,
// which then takes over the keyspace's name (awaitCopy).
//
// A link has two parts that matter here. The settings (linkwire.Source) come from the caller's
// Options. Their field Options, despite its name, holds no such options, but the encoded
// leaderState: what runners have learned about the source, and pass on to later leaders.
//
// If this node cannot reach the source or is drained, and mayPassOn is set, follow passes the
// command to another node. It refuses if name belongs to another tenant than seen allows.
func (m *Manager) follow(
	ctx context.Context,
	name string,
	seen ops.Seen,
	o Options,
	mayPassOn bool,
) (none flotilla.Imported, _ error) {
	settings, err := o.settings()
	err = cmp.Or(catalog.CheckKeyspaceName(name), err)
	if err != nil {
		return none, &flotilla.Error{Code: flotilla.CodeBadRequest, Detail: err.Error()}
	}
	settings.Endpoints = m.withKeyspaceOfLink(ctx, name, settings, o)

	// Ask the source for its identity. If that fails, two things are tried before the error is
	// returned. First, another node may reach the source, and then runs the command instead.
	// Second, the command may only correct the address in an existing link, which can be
	// done without the source.
	settings, info, err := m.identifyOriginal(ctx, name, settings, o)
	if err == nil {
		// The URLs may have got the name of a keyspace, and must still fit.
		o.Endpoints = settings.Endpoints
		err = o.Check()
	}
	if refusal := m.checkTenant(name, seen); refusal != nil {
		return none, refusal
	}
	if mayPassOn {
		if node := m.findNodeFor(ctx, settings, err); node != 0 {
			return followService.Call(ctx, m.host, node, followRequest{name, o, seen.TenantOf(name)})
		}
	}
	if !o.Anew {
		if c := m.correctionFor(ctx, name, settings, info, err); c != nil {
			return m.correct(ctx, name, seen, c, o.Quota)
		}
	}
	if err != nil {
		return none, conflictf("%v", err)
	}

	if err := m.refuseCycle(ctx, name, info.ClusterID); err != nil {
		return none, err
	}
	if g, err := m.hostFor(seen).Keyspace(ctx, name); err == nil {
		return m.followAgain(ctx, name, g.ID(), settings, info, o)
	} else if !errors.Is(err, flotilla.ErrNoKeyspace) {
		return none, err
	}

	return m.createFollower(ctx, name, settings, info, o)
}

// createFollower is Follow for a name that no keyspace has. It creates an empty keyspace with the
// link, and waits until that keyspace's runner has made the first copy.
func (m *Manager) createFollower(
	ctx context.Context,
	name string,
	settings linkwire.Source,
	info source.Info,
	o Options,
) (none flotilla.Imported, _ error) {
	settings.Options = m.initialLeaderState(ctx, settings, info)
	quota := cmp.Or(o.Quota, fittingQuota(info))
	// nil stands for no snapshot, so the keyspace begins empty.
	provenance := m.provenanceOf(ctx, name, info.Identity)
	empty, err := m.node.Lifecycle().ImportLinked(ctx, name, nil, quota, settings, info.ClusterID, provenance)
	if err != nil {
		return none, err
	}
	seen := m.tenantOf(name, empty.Group)

	m.log.Info("a keyspace begins to follow a source",
		"keyspace", name, "source", settings.Endpoints, "version", info.String())
	imported, err := m.awaitCopy(ctx, name, seen, empty.Group)
	problem, ok := errors.AsType[*Problem](err)
	if ok && (problem.Kind == QuotaFull || problem.Kind == Credentials) {
		// Waiting cures neither a quota that is too small nor bad credentials, so delete the
		// keyspace.
		if m.host.Admin().DeleteGroup(ctx, empty.Group) == nil {
			// A copy of etcd is a new tenant each time, so the next try would find the name
			// reserved. If this fails, its refusal says what to do.
			if info.Tenant == 0 {
				_ = m.host.Admin().ReuseKeyspaceName(ctx, name, flotilla.ReuseOptions{KeepCertificates: true})
			}
			return none, conflictf("no keyspace was created: %v", problem)
		}
	}
	if err != nil {
		return none, unfinishedCopy(name, err)
	}
	if o.Quota == 0 && quota != mvccwire.DefaultQuota {
		imported.Notes = append(imported.Notes, "its quota is "+textutil.FormatBinarySize(quota)+", to fit the source")
	}

	if !o.NoAdvice {
		imported.Notes = append(imported.Notes, m.advise(ctx, imported.Group)...)
	}
	return imported, nil
}

// Check returns an error if o is not valid for a link.
func (o Options) Check() error {
	_, err := o.settings()
	return err
}

// settings validates o, and returns the part of it that the link stores.
func (o Options) settings() (s linkwire.Source, _ error) {
	if o.Quota < 0 {
		return s, fmt.Errorf("a quota of %d bytes", o.Quota)
	}
	withTLS, err := source.CheckCredentials(o.Credentials)
	if err != nil {
		return s, err
	}

	s.Endpoints, err = source.ParseEndpoints(o.Endpoints, withTLS)
	if err != nil {
		return s, err
	}

	s.Credentials, s.Forward = o.Credentials, o.Forward
	// The settings must still fit when leaders add the largest possible leaderState to them.
	withState := s
	// The values mean nothing. They are only chosen to have long encodings.
	withState.Options = leaderStateCodec.Marshal(&leaderState{
		Restored: string(make([]byte, maxReasonBytes)),
		Discard:  1 << 32,
		Coverage: coverage{1 << 63, 1 << 63, 1 << 8, 1 << 8},
		Tenant:   1 << 63,
		Deleted:  true,
	})
	return s, withState.Check()
}

// identify connects to a source, and asks for its ids, version, size and quota.
func (m *Manager) identify(ctx context.Context, s linkwire.Source) (source.Info, error) {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	client, err := source.New(source.Config{
		Endpoints:   s.Endpoints,
		Credentials: s.Credentials,
		Dial:        m.dial,
	})
	if err != nil {
		return source.Info{}, err
	}
	defer client.Close()

	info, err := client.Identify(ctx)
	if err == nil && info.Quota == 0 {
		// Ignore an error. If the quota stays unknown, fittingQuota goes by the size.
		if space, _ := client.Space(ctx); space.Quota != source.NoQuota {
			info.Quota = space.Quota
		}
	}
	return info, err
}

// fittingQuota returns a quota for the copy that is no lower than the source's. The source's quota
// is not always known, so the result is also at least twice the size of its database, rounded up to
// whole GiB.
func fittingQuota(info source.Info) int64 {
	const gib = 1 << 30
	return max(mvccwire.DefaultQuota, info.Quota, (2*info.Size+gib-1)/gib*gib)
}

// refuseCycle fails if the source is the named keyspace itself, or another follower in this
// cluster. No cycle can form through other clusters either: a follower refuses to be a source.
func (m *Manager) refuseCycle(ctx context.Context, name string, clusterID uint64) error {
	view := m.host.View()
	for g := range view.Live() {
		if g.Name == "" || ClusterID(view, g.ID) != clusterID {
			continue
		}
		if g.Name == name {
			return conflictf("keyspace %s cannot follow itself: give the client URLs of the source", name)
		}
		l, _, err := m.node.ReadLink(ctx, g.ID)
		if err == nil && l.Follows() {
			return conflictf("the source is keyspace %s, which is a follower itself, and followers cannot be chained: follow its source, or switch it first",
				g.Name)
		}
		return err
	}
	return nil
}

// followAgain is Follow for a keyspace that exists. A keyspace that follows nothing can only become
// the standby of the source that has fenced it. A follower gets the new settings, and a new copy if
// it needs one or Options.Anew asks for one.
func (m *Manager) followAgain(
	ctx context.Context,
	name string,
	id flotilla.GroupID,
	settings linkwire.Source,
	info source.Info,
	o Options,
) (none flotilla.Imported, _ error) {
	seen := m.tenantOf(name, id)
	l, revision, err := m.node.ReadLink(ctx, id)
	if err != nil {
		return none, err
	}
	if !l.Follows() {
		return m.turnAround(ctx, name, id, settings, info, o)
	}
	// sameSource says that the URLs lead to the very cluster that the link follows.
	sameSource := Pins(l, info.ClusterID, info.Tenant)
	if !sameSource && !o.Anew {
		if err := checkIsSuccessor(name, l, revision, info); err != nil {
			return none, err
		}
	}

	// A new copy gets the clients of the old one. Nothing is known of a tenant that was in an etcd.
	if pinned := leaderStateOf(l).Tenant; o.Anew && pinned != 0 {
		if err := m.checkSameTenant(id, pinned, info.Identity); err != nil {
			return none, err
		}
	}

	// The quota comes first, because it may be refused.
	if o.Quota > 0 {
		if err := m.hostFor(seen).Admin().SetKeyspaceQuota(ctx, name, o.Quota); err != nil {
			return none, err
		}
	}
	if o.Anew {
		return m.copyAnew(ctx, name, seen, id, settings, info)
	}
	if _, err := configureService.call(ctx, m, id, settings); err != nil {
		return none, err
	}
	// Replays means that the copy is complete and applies the source's changes, so there is nothing
	// to wait for. Restored is empty unless the source's history has contradicted the copy, and
	// then describes how.
	if sameSource && l.Replays() {
		notes := []string{"it followed this source already, so only the link's options were set"}
		if reason := leaderStateOf(l).Restored; reason != "" {
			notes = append(notes, reason+"; to set this copy aside for a new one, add --anew")
		}
		return flotilla.Imported{Group: id, Revision: revision, Notes: notes}, nil
	}

	var ignored []Kind
	// If the source is a successor, these problems are expected, and the new copy ends them.
	if !sameSource {
		ignored = []Kind{Restored, Replaced, Moved}
	}

	imported, err := m.awaitCopy(ctx, name, seen, id, ignored...)
	if err != nil {
		return none, unfinishedCopy(name, err)
	}
	return imported, nil
}

// checkIsSuccessor fails unless the source that info describes may take the place of the one that
// the link l follows. Only a successor may, which is a keyspace that has replaced the source in a
// restore. It has a new cluster id, but the source's tenant id. Its revision must not be behind
// copyRevision, the revision of the keyspace name.
func checkIsSuccessor(name string, l linkwire.Link, copyRevision int64, info source.Info) error {
	if !PinsTenant(l, info.Tenant) {
		return conflictf(
			"keyspace %s is a copy of cluster %x, and this source (cluster %x) does not descend from that: follow it under "+
				"another name, or, if it is the same tenant's, add --anew to set the copy aside for a new one",
			name,
			l.ClusterID,
			info.ClusterID,
		)
	}
	if isBehindCopy(l, copyRevision, info.Revision) {
		return conflictf("%s; to set the copy aside for a new one, name the source with --from and add --anew", successorBehind)
	}
	return nil
}

// copyAnew replaces the follower id by an empty keyspace that copies the source from the beginning.
// The old follower is kept until an operator deletes it.
func (m *Manager) copyAnew(
	ctx context.Context,
	name string,
	seen ops.Seen,
	id flotilla.GroupID,
	s linkwire.Source,
	info source.Info,
) (empty flotilla.Imported, err error) {
	s.Options = m.initialLeaderState(ctx, s, info)
	edit := func(l *linkwire.Link) { l.Source, l.ClusterID, l.Cause = s, info.ClusterID, "" }
	// Without a snapshot (nil) or a minimum revision (0), the new group begins empty.
	empty, err = m.node.Lifecycle().CopyAnew(ctx, id, nil, 0, edit)
	if errors.Is(err, mvccwire.ErrLinkChanged) {
		err = conflictf("a switch or another copy is under way: try again")
	}
	if err != nil {
		return flotilla.Imported{}, err
	}
	m.log.Warn("an administrator has set a copy aside for a new one", "keyspace", name, "source", s.Endpoints)
	keptForText := "until you delete it"
	if old, _ := m.host.View().FindGroup(id); !old.IsKept() {
		keptForText = "for a day, or until you delete it if it may have writes that the source lacks"
	}
	return m.awaitReplacement(ctx, name, seen, id, empty.Group, keptForText)
}

// serveConfigure stores new settings in the link. It is configureService's handler at the
// keyspace's leader.
func (r *runner) serveConfigure(ctx context.Context, wanted linkwire.Source) (peerrpc.None, error) {
	r.setProblem(copyingSnapshot, nil) // clear an old problem, or awaitCopy would give up on it
	err := r.configure(ctx, func(s *linkwire.Source, state *leaderState) {
		*s = wanted
		if r.link().State == linkwire.Diverged {
			// A diverged copy no longer matches its source, and is kept until an administrator
			// repeats Follow. Discard allows the runner to replace this group by a new copy.
			state.Discard, state.Restored = r.id, ""
		}
	})
	if errors.Is(err, mvccwire.ErrLinkChanged) {
		err = conflictf("a switch or an election is under way: try again")
	}
	return peerrpc.None{}, err
}

// tenantOf returns the condition that name stands only for the tenant of group id. If a copy has
// replaced that group already, and it is deleted, the name's owner has its tenant id.
func (m *Manager) tenantOf(name string, id flotilla.GroupID) ops.Seen {
	view := m.host.View()
	if view.NameOf(id) == "" {
		id, _ = view.Keyspace(name)
	}
	return ops.Seen{Name: name, Tenant: view.TenantOf(id)}
}

// checkTenant fails if name belongs to another tenant than seen allows.
func (m *Manager) checkTenant(name string, seen ops.Seen) error {
	view := m.host.View()
	if owner, isTaken := view.Keyspace(name); isTaken {
		return seen.Check(view, name, owner)
	}
	return nil
}

// hostFor returns the node, whose lookups of a name check seen.
func (m *Manager) hostFor(seen ops.Seen) keyspaces.SeenHost {
	return keyspaces.SeenHost{Host: m.host, Seen: seen}
}

// awaitCopy waits until the keyspace's name has passed from the group old to a group with a
// complete copy, and the runner of that group answers. If the link reports a problem whose kind is
// not among ignored, awaitCopy gives up and returns it as a *Problem.
//
// That group must be of the tenant that seen names, or else of that of old. If another tenant has
// the name, the error is ErrNoKeyspace.
func (m *Manager) awaitCopy(
	ctx context.Context,
	name string,
	seen ops.Seen,
	old flotilla.GroupID,
	ignored ...Kind,
) (none flotilla.Imported, _ error) {
	if seen.Tenant == 0 {
		seen = m.tenantOf(name, old)
	}
	var problemSince time.Time // when a problem was first seen
	delays := backoff.New(10*time.Millisecond, 200*time.Millisecond)
	for syncutil.Sleep(ctx, delays.Next()) == nil {
		view := m.host.View()
		id, found := view.Keyspace(name)
		if !found || seen.Check(view, name, id) != nil {
			return none, flotilla.ErrNoKeyspace
		}

		report, err := m.Report(ctx, id)
		report.Troubles = slices.DeleteFunc(report.Troubles, func(p Problem) bool {
			return slices.Contains(ignored, p.Kind)
		})
		switch {
		case id != old && err == nil:
			// The name has passed to the group with the complete copy.
			return flotilla.Imported{Group: id, Revision: report.Revision}, nil
		case errors.Is(err, ErrNoLink):
			return none, err
		case len(report.Troubles) > 0:
			problem := report.Troubles[0]
			if problemSince.IsZero() {
				problemSince = time.Now()
			}
			// The problem may be limited to the leader's node. If the leader is about to pass its
			// leadership to a voter without the problem, keep waiting for up to
			// maxHandOverBackoff.
			if time.Since(problemSince) < maxHandOverBackoff && m.willHandOver(ctx, id, problem) {
				continue
			}
			return none, &Problem{problem.Kind, fmt.Sprintf("at node %d: %s", report.Node, problem.Detail)}
		}
	}
	return none, ctx.Err()
}

// unfinishedCopy turns an error of awaitCopy into a message for the operator.
func unfinishedCopy(name string, cause error) error {
	if errors.Is(cause, flotilla.ErrNoKeyspace) || errors.Is(cause, ErrNoLink) {
		return conflictf("keyspace %s was deleted or restored during the copy", name)
	}
	return conflictf("the copy is not complete, and the cluster keeps trying (see `flotilla keyspace show %s`): %v",
		name, cause)
}
