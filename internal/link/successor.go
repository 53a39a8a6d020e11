package link

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/internal/recovery/revisions"
)

// A link connects a keyspace (the copy) to the source that it follows. When a flotilla source or
// its whole cluster is restored, the tenant goes on in a successor: a keyspace with the same tenant
// id, but another history. This file finds the successor, by asking each of the source's URLs who
// answers there. What happens next depends on the link:
//   - While the link follows, the copy is replaced by a snapshot of the successor.
//   - Once the link has switched, the copy takes the writes, and the source is fenced by an alarm
//     that makes it refuse writes. The successor is then fenced in the source's place.
//
// Any other cluster at the source's URLs is only reported, and neither copied nor fenced.
//
// leaderStateOf returns what the link has stored about its source. There, Flotilla says that the
// source is a keyspace and not etcd. Restored, unless empty, says how the source's history has
// contradicted the copy.

const copyingSuccessor = "copying the source's successor"

// successorBehind is stored in leaderState.Restored when the successor has a lower revision than
// the copy. Only an operator may then give up the copy. Released nodes store and compare this text,
// so it never changes.
const successorBehind = "the source was restored to a lower revision than the copy has, or the cluster from before its restore has come back"

// wentBack reports whether a supposed successor at revision theirs is behind the copy at revision
// copied, or was behind it earlier. A restore raises the revision, so such a keyspace may really be
// a predecessor, and the copy the only place that has the later writes.
func wentBack(l linkwire.Link, copied, theirs int64) bool {
	return l.Replays() && (theirs < copied || leaderStateOf(l).Restored == successorBehind)
}

// urlAnswer is what answers at one of the source's URLs, whichever cluster that is. Standing is how
// the keyspace there describes itself, with its cluster id and tenant id.
type urlAnswer struct {
	source.Standing
	url string
	// revision is that of a linearizable read, or 0 if that has failed, as it does at a follower or
	// without a quorum.
	revision int64
}

// serves reports whether the keyspace at the URL has a quorum and has not been replaced.
func (a urlAnswer) serves() bool { return a.revision > 0 && !a.Retired }

// dialOne returns a client for one of the source's URLs. It accepts only answers with the given
// ids, in place of the link's. With 0 it accepts any.
func (r *runner) dialOne(url string, clusterID, tenant uint64) (*source.Client, error) {
	cfg := r.m.sourceConfig(r.id, r.link())
	cfg.Endpoints = []string{url}
	cfg.ClusterID = clusterID
	cfg.Tenant = tenant
	return source.New(cfg)
}

// askUnpinned asks whichever cluster answers at url, even if it is not the link's source.
func (r *runner) askUnpinned(ctx context.Context, url string) urlAnswer {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	a := urlAnswer{url: url}
	client, err := r.dialOne(url, 0, 0)
	if err != nil {
		return a
	}
	defer client.Close()
	a.Standing, err = client.Standing(ctx)
	if err == nil {
		a.revision, _ = client.Revision(ctx)
	}
	return a
}

func (r *runner) askAllUnpinned(ctx context.Context) []urlAnswer {
	answers := make([]urlAnswer, len(r.dialed.Endpoints))
	var asking sync.WaitGroup
	for i, url := range r.dialed.Endpoints {
		asking.Go(func() {
			defer r.m.node.Guard().Recover(r.id, "seeking the source's successor", nil)
			answers[i] = r.askUnpinned(ctx, url)
		})
	}
	asking.Wait()
	return answers
}

// seekSuccessor looks for a keyspace that has taken the place of the source. If it finds one, it
// copies it, or directs the fence at it if this keyspace has switched. It does nothing during its
// backoff.
func (w *sourceWatch) seekSuccessor(ctx context.Context) {
	if time.Now().Before(w.nextSearch) || !leaderStateOf(w.link()).Flotilla {
		return
	}
	standing, err := w.source.Standing(ctx)
	var found urlAnswer
	switch {
	case source.KindOf(err) == source.Replaced || standing.Retired:
		// Another keyspace answers in the source's place, or the source says that it has been
		// replaced (Retired).
		answers := w.askAllUnpinned(ctx)
		if slices.ContainsFunc(answers, w.followsThisKeyspace) && w.link().State == linkwire.Switched {
			w.endLink(ctx)
			return
		}
		found = soleSuccessor(answers, w.source.Tenant(), w.source.ClusterID())
	case err == nil && leaderStateOf(w.link()).Restored != "" && w.link().Follows():
		// The source answers with its old ids, but its history has contradicted the copy.
		found = w.recoveredInPlace(ctx, standing)
	default:
		w.searchDelay = 0
		return
	}

	if found.serves() && w.link().State == linkwire.Switched {
		w.log.Warn("the source was restored, so its successor is fenced in its place", "url", found.url)
		// The fence is raised through this client, which accepts the successor's ids from here on.
		w.source.Accept(found.ClusterID, found.Tenant)
		return
	}

	w.searchDelay = min(max(2*w.searchDelay, time.Second), recheckRestored)
	delay := w.searchDelay
	switch l := w.link(); {
	case found.serves() && !wentBack(l, w.revision(), found.revision):
		// Back off in case the copy has failed. After a success the backoff does no harm, because
		// this runner ends with the group that was replaced.
		w.setProblem(copyingSuccessor, w.copySuccessor(ctx, found))
		w.copyDelay = min(max(2*w.copyDelay, minRecopy), maxRecopy)
		delay = w.copyDelay
	case found.serves() && leaderStateOf(l).Restored != successorBehind:
		// The successor is behind the copy. Store that finding, because later writes could raise
		// the successor's revision past the copy's.
		w.setProblem(copyingSuccessor, w.configure(ctx, func(_ *linkwire.Source, n *leaderState) {
			n.Restored = successorBehind
		}))
	default:
		w.setProblem(copyingSuccessor, nil)
	}
	w.nextSearch = time.Now().Add(delay)
}

// soleSuccessor returns an answer from the successor of the source with these ids. It returns the
// zero answer if there is none, or if several clusters take writes, because only an operator knows
// which one the clients use.
func soleSuccessor(answers []urlAnswer, tenant, clusterID uint64) urlAnswer {
	answers = slices.DeleteFunc(slices.Clone(answers), func(a urlAnswer) bool {
		return !a.serves()
	})
	// A successor has the source's tenant id and another cluster id. isAnother is true for an
	// answer that is not from a successor, or is from another cluster than the first answer.
	isAnother := func(a urlAnswer) bool {
		succeeds := a.ClusterID != clusterID && sameTenant(a.Tenant, tenant, clusterID)
		return !succeeds || a.ClusterID != answers[0].ClusterID
	}
	if len(answers) == 0 || slices.ContainsFunc(answers, isAnother) {
		return urlAnswer{}
	}
	return answers[0]
}

// recoveredInPlace returns an answer from the source if a recovery has raised its revision, and
// otherwise the zero answer. A recovered source keeps its cluster id, and counts as its own
// successor. It is recognized by a compact revision that is far beyond the copy's revision. A
// source whose disks were reverted keeps its ids too, but does not count: nobody has chosen its
// state, and its revision has not jumped.
func (r *runner) recoveredInPlace(ctx context.Context, s source.Standing) urlAnswer {
	if !sameTenant(s.Tenant, r.source.Tenant(), s.ClusterID) {
		return urlAnswer{}
	}
	member, revision, err := r.source.Pin(ctx)
	if err != nil {
		return urlAnswer{}
	}
	compacted, err := member.CompactRevision(ctx)
	if err != nil || !revisions.Skipped(r.revision(), compacted) {
		return urlAnswer{}
	}
	return urlAnswer{s, member.String(), revision}
}

// copySuccessor replaces the keyspace by a snapshot of its source's successor. The runner of the
// new copy decides whether the old one may expire (replaced.go).
func (r *runner) copySuccessor(ctx context.Context, a urlAnswer) error {
	client, err := r.dialOne(a.url, a.ClusterID, a.Tenant)
	if err != nil {
		return err
	}
	defer client.Close()
	defer r.copying.bytes.Store(0)

	successor := func(context.Context) (*source.Client, int64, error) {
		return client, a.revision, nil
	}
	return r.withSnapshotOf(ctx, successor, func(snapshot io.Reader, revision int64) error {
		imported, err := r.m.node.CopyAnew(ctx, r.id, snapshot, revision, func(l *linkwire.Link) {
			next := leaderState{
				Flotilla: true,
				Coverage: leaderStateOf(*l).Coverage,
				Tenant:   r.m.storableTenant(a.Tenant),
			}
			l.ClusterID, l.Options = a.ClusterID, leaderStateCodec.Marshal(&next)
		})
		if err != nil {
			return quotaProblem(fmt.Errorf("copy the source after its restore: %w", err))
		}
		r.log.Warn("the source was restored, and a new copy has replaced the keyspace; the old one stays for a day or longer",
			"old_revision", r.revision(), "new_group", imported.Group, "revision", imported.Revision)
		return nil
	})
}

// lastWritten tells real writes at a fenced source from a restore that has only raised (bumped) its
// revision. revision is the source's present revision, and l.Final is the last that the keyspace
// has taken from the source. lastWritten returns l.Final if a restore explains the difference, and
// otherwise revision. A difference below minBump always counts as writes. The caller holds
// r.fencing, which guards the cached result in r.examined.
func (r *runner) lastWritten(ctx context.Context, l linkwire.Link, revision int64) (int64, error) {
	if revision-l.Final < minBump || !leaderStateOf(l).Flotilla {
		return revision, nil
	}
	if r.examined.revision != revision {
		compacted, err := r.source.CompactRevision(ctx)
		if err != nil {
			return 0, err
		}
		written, err := writtenAfter(ctx, r.source.Range, l.Final, revision, compacted)
		if err != nil && ctx.Err() == nil {
			return 0, err
		}
		// If the keys were too many to read in time, assume that there were writes.
		r.examined.revision = revision
		r.examined.written = written || err != nil
	}

	if r.examined.written {
		return revision, nil
	}
	return l.Final, nil
}

// followsThisKeyspace reports whether the answer comes from a standby of this keyspace.
func (r *runner) followsThisKeyspace(a urlAnswer) bool {
	view := r.m.host.View()
	return a.Source == view.TenantOf(r.id) || a.Source == ClusterID(view, r.id)
}

// endLink ends a switched link whose source has become the keyspace's standby. Nothing is left to
// fence there.
func (r *runner) endLink(ctx context.Context) {
	r.log.Info("the link ends, because its source follows the keyspace")
	// If this fails, the next search tries again.
	_, _ = r.change(ctx, linkwire.Change{Step: linkwire.Finish, Attempt: r.link().Attempt})
}
