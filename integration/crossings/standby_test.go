//go:build integration

package crossings

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/property"
)

// noteLinks takes into the model what the links have done by themselves. The error says that a
// standby has lost something, which may pass while its replicas apply their logs.
func (w *crossing) noteLinks() (mayPass error) {
	for _, k := range w.tenants {
		w.noteDeclared(k)
		if !k.exists() {
			continue
		}
		w.noteFence(k)
		if k.follows {
			mayPass = errors.Join(mayPass, w.noteCopy(k))
		} else if k.switched && (k.bond == reversed || k.bond == unknownBond) && w.hasQuorum(k.group) {
			k.switched = w.stored(k.group).content().switched
		}
	}
	return mayPass
}

// changesByItself reports whether a link or the declaration may change a property without a step.
func (w *crossing) changesByItself(p propertyOf) bool {
	if p.keyspace == "" {
		// it notes which timeline of the source it has accepted
		return p.name == property.Standby && !w.view().Standby().IsZero()
	}
	k := w.tenant(p.keyspace)
	return k.follows && w.covers(k.name) || p.name == usersProperty && k.follows ||
		p.name == property.Alarms && k.fence != unfenced ||
		p.name == property.Link && !k.follows && (k.bond == reversed || k.bond == unknownBond)
}

// noteFence accepts a fence only where the twin has a reason to raise one. From then on the fence
// must stay.
func (w *crossing) noteFence(k *tenant) {
	twin := w.twin(k)
	due := twin.switched && (twin.bond == sameTenant || twin.bond == unknownBond) && !k.follows &&
		twin.origin != inheritedLink
	switch {
	case k.fence == fenced, k.fence == unfenced && !due:
	case !w.hasQuorum(k.group):
		k.fence = fencePossible
	case w.stored(k.group).head.Fenced():
		k.fence = fenced
	case due:
		k.fence = fencePossible
	default:
		k.fence = unfenced
	}
}

// noteCopy takes the content of a standby into the model. The standby may drop a write only if its
// source has dropped it, by a restore or a recovery. A deletion of the source is no reason.
func (w *crossing) noteCopy(k *tenant) error {
	group, _ := w.view().Keyspace(k.name)
	if group == 0 && w.administrable() {
		w.failf("the standby %s is gone", k.name)
	}
	if group > k.group { // it has copied its source again
		again := *k.content
		again.heldIn = ""
		k.group, k.content, w.contents[group] = group, &again, &again
		w.interrupt(func(*modelClient) bool { return true })
	}
	// Without a quorum, the nodes that are up may have an older catalog than the model has seen.
	if w.covers(k.name) && w.administrable() {
		k.terms = w.termsOf(k.group)
	}
	if !w.hasQuorum(k.group) {
		return nil
	}

	got, twin := w.stored(k.group), w.twin(k)
	if w.covers(k.name) {
		k.quota = got.head.Quota
	}

	for key, revision := range k.writes {
		if revision != 0 && got.keys[key] == 0 && (k.bond == tenantDeleted || twin.writes[key] != 0) {
			return fmt.Errorf("the standby %s has lost %s@%d", k.name, key, revision)
		}
	}

	k.writes = got.keys
	k.revision = got.head.Revision
	k.hasUsers = got.users != ""
	k.auth = got.head.Auth.Enabled
	return nil
}

// checkFences fails while a source takes writes although the keyspace that has taken over can
// reach it.
func (w *crossing) checkFences() error {
	mayPass := errors.Join(w.noteLinks(), w.other.noteLinks())
	for _, k := range filtered(w.tenants, w.mustFence) {
		if w.twin(k).fence != fenced {
			st, _ := w.operator().Survey(w.ctx())
			mayPass = errors.Join(mayPass, fmt.Errorf(
				"%s has switched and reaches its source, which is not fenced\nfindings: %+v",
				k.name,
				st.Findings,
			))
		}
	}
	return mayPass
}

// checkRefuses ends the seed if a node takes a write or renews a lease of a keyspace whose twin
// does that.
func (w *crossing) checkRefuses(id flotilla.NodeID, k *tenant, putErr error) {
	if putErr == nil {
		w.failf("%s takes a write at node %d, although it follows (%t) or is fenced", k.name, id, k.follows)
	}
	stream, err := pb.NewLeaseClient(w.owner(id, k)).LeaseKeepAlive(w.within(putTimeout))
	if err == nil && stream.Send(&pb.LeaseKeepAliveRequest{ID: writeLease}) == nil {
		if r, _ := stream.Recv(); r.GetTTL() > 0 {
			w.failf("%s renews a lease at node %d, although it follows (%t) or is fenced", k.name, id, k.follows)
		}
	}
}

func (w *crossing) standbys() []*tenant {
	return filtered(w.tenants, func(k *tenant) bool { return k.follows })
}

// isCurrent reports whether a status says that a standby has all writes of its source.
func isCurrent(st *client.Status, name string) bool {
	return slices.ContainsFunc(st.Keyspaces, func(k protocol.KeyspaceStatus) bool {
		l := k.Link
		if k.Name != name || l == nil || l.State != "following" || !l.Measured || !l.LagConfirmed || l.LagMS > 0 {
			return false
		}
		// these two concern only a later failure
		return !slices.ContainsFunc(l.Problems, func(p protocol.LinkProblem) bool {
			return p.Code != findings.SourceMembers.Code && p.Code != findings.LinkVoters.Code
		})
	})
}

// checkStandbys writes through each standby that forwards. It fails while one that nothing hinders
// is not current, or while one is called current whose source has no clients any more.
func (w *crossing) checkStandbys() error {
	if len(w.standbys()) == 0 {
		return nil
	}
	var mayPass error
	for _, k := range w.standbys() {
		if k.forwards {
			mayPass = errors.Join(mayPass, w.forward(k))
		}
	}

	st, err := w.operator().Survey(w.ctx())
	mayPass = errors.Join(mayPass, err, w.noteLinks())
	for _, k := range w.standbys() {
		twin, current := w.twin(k), isCurrent(&st, k.name)
		abandoned := !twin.exists() || twin.follows || twin.fence == fenced
		switch {
		case current && abandoned && !w.other.partitioned():
			// nodes that are cut off may not know of a deletion
			mayPass = errors.Join(mayPass, fmt.Errorf(
				"%s is called current, and its source is deleted, fenced or a standby", k.name,
			))
		case !current && w.mustFollow(k):
			mayPass = errors.Join(mayPass, fmt.Errorf("%s reaches its source, and is not current", k.name))
		case current && w.other.hasQuorum(twin.group) && !abandoned:
			mayPass = errors.Join(mayPass, w.compareWithSource(k))
		}
	}

	if mayPass != nil {
		return fmt.Errorf("%w\nfindings: %+v", mayPass, st.Findings)
	}
	return nil
}

// compareWithSource fails unless a standby has the keys, the users and the leases of its source.
func (w *crossing) compareWithSource(k *tenant) error {
	if !w.hasQuorum(k.group) {
		return nil
	}
	twin := w.twin(k)
	got, want := w.stored(k.group), w.other.stored(twin.group)
	if err := twin.compare(got.keys, math.MaxInt64); err != nil {
		return fmt.Errorf("%s is called current, and %w", k.name, err)
	}
	if got.head.Auth.Enabled != twin.auth || (got.users != "") != twin.hasUsers || got.leaseTTL != want.leaseTTL {
		return fmt.Errorf("%s has Auth %t, users %t and a lease of %d s, want %t, %t and %d s",
			k.name, got.head.Auth.Enabled, got.users != "", got.leaseTTL, twin.auth, twin.hasUsers, want.leaseTTL)
	}
	return nil
}

// forward writes at a standby that forwards. Both sites must have a write that is acknowledged.
func (w *crossing) forward(k *tenant) error {
	twin, key := w.twin(k), w.nextKey()
	r, err := pb.NewKVClient(w.owner(w.anyNode(), k)).Put(w.within(putTimeout), &pb.PutRequest{
		Key:   []byte(key),
		Value: []byte(key),
	})
	if twin.exists() {
		twin.writes[key] = r.GetHeader().GetRevision()
	}

	switch {
	case err != nil && w.mustFollow(k):
		return fmt.Errorf("%s reaches its source, and does not forward a write: %w", k.name, err)
	case err != nil:
	case k.bond == tenantDeleted && !w.other.partitioned(), twin.fence == fenced, r.Header.Revision <= twin.revision:
		w.failf("%s forwards a write, which gets revision %d; its source is %+v", k.name, r.Header.Revision, *twin)
	default:
		k.writes[key], twin.revision = r.Header.Revision, r.Header.Revision
		w.other.acknowledged(key, k.name, twin.group)
	}
	return nil
}

// checkCurrent runs when the last write is older than the error of the lag. So a standby that is
// called current gets no more time.
func (w *crossing) checkCurrent() {
	if len(w.standbys()) == 0 {
		return
	}
	st, _ := w.operator().Survey(w.ctx()) // a status that has failed calls nothing current
	w.eventually(time.Second, w.noteLinks)
	for _, k := range filtered(w.standbys(), func(k *tenant) bool {
		return isCurrent(&st, k.name) && w.twin(k).exists() && w.hasQuorum(k.group)
	}) {
		if err := w.twin(k).compare(k.writes, math.MaxInt64); err != nil {
			w.failf("%s is called current %v after the last write, and %v", k.name, shipRound, err)
		}
	}
}
