package link

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/linkwire"
	"flotilla/server/link/source"
)

// A link connects a keyspace (the copy) to the source that it follows. When a flotilla source or
// its whole cluster is restored, another keyspace takes the source's place. That is its successor.
// It has the same tenant id, but another history and another cluster id. This file finds the
// successor, by asking each of the source's URLs who answers there. What happens next depends on
// the link:
//   - While the link follows, the copy is replaced by a snapshot of the successor.
//   - Once the link has switched, the copy takes the writes, and the source is fenced by an alarm
//     that makes it refuse writes. The successor is then fenced in the source's place.
//
// Any other cluster at the source's URLs is only reported, and neither copied nor fenced.
//
// The link's usual client is pinned: it accepts only answers with the source's ids. The search uses
// unpinned clients, which accept any.
//
// leaderStateOf returns what the link has stored about its source. There, Flotilla says that the
// source is a keyspace and not etcd. Restored is a text that says how the source's history has
// contradicted the copy, or is empty if it has not.

// copyingSuccessor is the name under which setProblem records or clears a failure of this work.
const copyingSuccessor = "copying the source's successor"

// successorBehind is stored in leaderState.Restored when the successor has a lower revision than
// the copy. The copy is then replaced only on an operator's command. Released nodes store and
// compare this text, so it never changes.
const successorBehind = "the source was restored to a lower revision than the copy has, or the cluster from before its restore has come back"

// isBehindCopy reports whether a supposed successor is behind the copy, or has been behind it
// earlier. theirs is its revision, and copied is the copy's. It is false unless the copy is
// replaying the source's changes.
//
// A restore raises the revision. So a keyspace that is behind may really be a predecessor of the
// source, and the copy may be the only place that has the later writes.
func isBehindCopy(l linkwire.Link, copied, theirs int64) bool {
	return l.Replays() && (theirs < copied || leaderStateOf(l).Restored == successorBehind)
}

// urlAnswer describes the keyspace that answers at one of the source's URLs. Standing is how that
// keyspace describes itself, with its cluster id and tenant id.
type urlAnswer struct {
	source.Standing
	url string
	// revision is the result of a linearizable read. It is 0 if the read has failed, as it does at
	// a keyspace that has no quorum or follows a source itself.
	revision int64
}

// serves reports whether the keyspace at the URL has a quorum and has not been replaced.
func (a urlAnswer) serves() bool { return a.revision > 0 && !a.Retired }

// dialOne returns a client for one of the source's URLs. The client accepts only answers with the
// given ids, in place of the link's. An id of 0 accepts any.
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

// askAllUnpinned calls askUnpinned for all of the source's URLs in parallel.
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
// copies that keyspace, or fences it if the link has switched. It is called periodically, and does
// nothing before w.nextSearch, or if the source is etcd.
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
		isFollower := slices.ContainsFunc(answers, w.followsThisKeyspace)
		if isFollower && w.link().State == linkwire.Switched {
			w.endLink(ctx)
			return
		}
		w.sourceTakesNoWrites.Store(isFollower)
		found = soleSuccessor(answers, w.source.Tenant(), w.source.ClusterID())
	case err == nil && leaderStateOf(w.link()).Restored != "" && w.link().Follows():
		// The source answers with its old ids, but its history has contradicted the copy. It may
		// have been recovered after a lost quorum.
		found = w.recoveredInPlace(ctx, standing)
	default:
		// There is no sign of a successor.
		w.searchDelay = 0
		return
	}

	if found.serves() && w.link().State == linkwire.Switched {
		w.log.Warn("the source was restored, so its successor is fenced in its place", "url", found.url)
		// The fence is raised through w.source. Make that client accept the successor's ids from
		// here on.
		w.source.Accept(found.ClusterID, found.Tenant)
		return
	}

	w.copyIfAhead(ctx, found)
}

// copyIfAhead replaces the copy by a snapshot of the successor found, unless that is behind the
// copy. found is the zero answer if the search has found none. In every case, copyIfAhead sets the
// time of the next search.
func (w *sourceWatch) copyIfAhead(ctx context.Context, found urlAnswer) {
	w.searchDelay = min(max(2*w.searchDelay, time.Second), recheckRestored)
	delay := w.searchDelay
	switch l := w.link(); {
	case found.serves() && !isBehindCopy(l, w.revision(), found.revision):
		// Copy the successor. Then wait with a growing delay, in case the copy has failed. After a
		// success the delay does not matter, because the new copy is another group, with a runner
		// of its own.
		if w.copyDelay == 0 { // no copy has failed yet, so the link is likely to heal
			w.replacementExamined.Store(false)
		}
		err := w.copySuccessor(ctx, found)
		w.succeeded = w.succeeded || err == nil
		w.setProblem(copyingSuccessor, err)
		w.copyDelay = min(max(2*w.copyDelay, minRecopy), maxRecopy)
		delay = w.copyDelay
	case found.serves() && leaderStateOf(l).Restored != successorBehind:
		// The successor is behind the copy. Store that finding, because later writes could raise
		// the successor's revision past the copy's.
		w.setProblem(copyingSuccessor, w.configure(ctx, func(_ *linkwire.Source, n *leaderState) {
			n.Restored = successorBehind
		}))
	default:
		// No successor serves, or it is already recorded as behind the copy. There is nothing to
		// do, so clear any earlier failure.
		w.setProblem(copyingSuccessor, nil)
	}
	w.nextSearch = time.Now().Add(delay)
}

// soleSuccessor returns an answer from the successor of the source with these ids. It returns the
// zero answer if there is none. It also does so if several keyspaces serve at the URLs, because
// only an operator knows which one the clients use.
func soleSuccessor(answers []urlAnswer, tenant, clusterID uint64) urlAnswer {
	answers = slices.DeleteFunc(slices.Clone(answers), func(a urlAnswer) bool {
		return !a.serves()
	})
	if len(answers) == 0 {
		return urlAnswer{}
	}
	first := answers[0]
	for _, a := range answers {
		isSuccessor := a.ClusterID != clusterID && sameTenant(a.Tenant, tenant, clusterID)
		if !isSuccessor || a.ClusterID != first.ClusterID {
			return urlAnswer{}
		}
	}
	return first
}

// recoveredInPlace returns an answer from the source if a recovery from a lost quorum has raised
// its revision, and otherwise the zero answer.
//
// A recovered source keeps its cluster id, and counts as its own successor. It is recognized by a
// compact revision that is far beyond the copy's revision (revisions.Skipped). A source whose disks
// were reverted to an older state keeps its ids too, but does not count. Nobody has chosen its
// state, and its revision has not jumped.
func (r *runner) recoveredInPlace(ctx context.Context, s source.Standing) urlAnswer {
	if !sameTenant(s.Tenant, r.source.Tenant(), s.ClusterID) {
		return urlAnswer{}
	}
	// Pin makes a linearizable read, and returns a client for the member that has answered.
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

// copySuccessor replaces the keyspace by a snapshot of its source's successor, from the URL in a.
// The old copy is kept for a while. The runner of the new copy decides when it may be deleted
// (replaced.go).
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
		imported, err := r.m.node.Lifecycle().CopyAnew(ctx, r.id, snapshot, revision, func(l *linkwire.Link) {
			// The new copy's link pins the successor's ids. It keeps only Coverage, which says how
			// many of the source's members the URLs lead to.
			next := leaderState{
				Flotilla: true,
				Coverage: leaderStateOf(*l).Coverage,
				Tenant:   a.Tenant,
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

// lastWritten returns the revision of the last real write at a fenced source. revision is the
// source's present revision, and l.Final is the last that the keyspace has copied from it.
//
// A restore raises the revision by at least minBump without any write. lastWritten returns l.Final
// if a restore explains the difference between the two, and otherwise revision. For example, with
// l.Final at 100, a revision of 103 is too close for a restore, and so means writes. A revision of
// 1,000,100 may come from a restore, so writtenAfter examines the source to decide.
//
// The caller holds r.fencing, which guards the cached result in r.lastWrittenCache.
func (r *runner) lastWritten(ctx context.Context, l linkwire.Link, revision int64) (int64, error) {
	if revision-l.Final < minBump || !leaderStateOf(l).Flotilla {
		return revision, nil
	}
	if r.lastWrittenCache.revision != revision {
		compacted, err := r.source.CompactRevision(ctx)
		if err != nil {
			return 0, err
		}
		written, err := writtenAfter(ctx, r.source.Range, l.Final, revision, compacted)
		if err != nil && ctx.Err() == nil {
			return 0, err
		}
		// If the keys were too many to read in time, assume that there were writes.
		r.lastWrittenCache.revision = revision
		r.lastWrittenCache.written = written || err != nil
	}

	if r.lastWrittenCache.written {
		return revision, nil
	}
	return l.Final, nil
}

// writtenAfter reports whether a fenced source has writes after the revision final. read reads its
// keys, and revision and compacted are its current and compact revisions.
//
// Usually a higher revision proves a write. But a restore raises the revision by at least minBump
// without any write, and compacts at the new revision. In that case writtenAfter looks for a key
// that was modified after final. It misses a deletion, which leaves no key behind.
func writtenAfter(ctx context.Context, read keyReader, final, revision, compacted int64) (bool, error) {
	looksRestored := revision > final && compacted == revision && revision-final >= minBump
	if !looksRestored {
		return revision > final, nil
	}
	// Read all keys in pages, and compare their revisions here. If the request asked the server to
	// filter by revision, the server would load all keys of the range, whatever the limit.
	page := &pb.RangeRequest{
		Key:      []byte{0},
		RangeEnd: []byte{0},
		Revision: revision,
		Limit:    lineagePage,
		KeysOnly: true,
	}
	for {
		r, err := read(ctx, page)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(r.Kvs, func(kv *mvccpb.KeyValue) bool { return kv.ModRevision > final }) {
			return true, nil
		}
		if !r.More || len(r.Kvs) == 0 {
			return false, nil
		}
		page.Key = keyAfter(r.Kvs)
	}
}

// followsThisKeyspace reports whether a comes from a keyspace that follows this one. a.Source is
// the tenant id or the cluster id of what it follows.
func (r *runner) followsThisKeyspace(a urlAnswer) bool {
	view := r.m.host.View()
	return a.Source == view.TenantOf(r.id) || a.Source == ClusterID(view, r.id)
}

// endLink ends a link that has switched, once its former source follows this keyspace. The source
// need not be kept fenced any more.
func (r *runner) endLink(ctx context.Context) {
	r.log.Info("the link ends, because its source follows the keyspace")
	// If this fails, the next search tries again.
	_, _ = r.change(ctx, linkwire.Change{Step: linkwire.Finish, Attempt: r.link().Attempt})
}
