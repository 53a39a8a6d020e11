//go:build integration

package crossings

import (
	"crypto/tls"
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
)

// A name is not a tenant. The model's type tenant stands for a name, and an occupant is one of the
// tenants that have had it in turn. This file keeps the record of those, and holds two rules:
//   - No client reads a key unless an occupant that owns the key admits the client.
//   - A keyspace that is restored under a free name has the last policy of its occupant.
//
// The record follows only from the commands that the steps have given. It takes no tenant id, no
// tenure and no policy from a catalog. Where it cannot know, it forgets: after a recovery that has
// lost changes, and after a deletion that the backup may have missed. With two sites it has no
// earlier keyspaces and no settings, since a link changes those by itself.

// occupant is one tenant of a name. It stays the same through restores, and a copy at the other
// site has the occupant of its original.
type occupant struct {
	name   string
	number int
	// clienteles are those whose certificates the operator has meant for it.
	clienteles []clientele
	// audits is its setting audit-writes, which stands for all settings.
	audits bool
	// last has its terms at the time left, when it has last lost the name. While it has the name,
	// the model's tenant has them.
	last terms
	left time.Time
}

func (o *occupant) String() string { return fmt.Sprintf("tenant %d of %s", o.number, o.name) }

// clientele stands for the certificates that a site has issued for a name between two turnovers. A
// turnover is a `keyspace reuse` that does not keep the certificates.
type clientele struct {
	site, name string
	turnovers  int
}

func (w *crossing) clienteleOf(name string) clientele {
	return clientele{w.name, name, w.turnovers[name]}
}

// stay is a moment at which a backup is known to have one keyspace of an occupant. That backup also
// knows the occupant's last policy, or will once it has caught up.
type stay struct {
	*occupant
	group  flotilla.GroupID
	source backup.Source
	// at is zero for the latest state of a name that is still free.
	at time.Time
	// The keyspace had all writes of content up to revision then.
	content  *content
	revision int64
}

// nameRevocation is the last revocation of the certificates of a name. After a recovery that has
// lost changes, there only may have been one.
type nameRevocation struct {
	at        time.Time
	isCertain bool
	// undoing is the ruling on `cert unrevoke`.
	undoing ruling
}

// occupancy is a site's record of its occupants.
type occupancy struct {
	// occupantOf has that of each keyspace.
	occupantOf map[flotilla.GroupID]*occupant
	stays      []*stay
	// These are by the name. certified has a client for each time that the name was given.
	revoked   map[string]nameRevocation
	reserved  map[string]reservation
	turnovers map[string]int
	certified map[string][]visitor
}

// ownership is the part of the record that the sites share.
type ownership struct {
	occupants int
	// owners has the occupant that has written each key, and those that were given the key since.
	owners map[string][]*occupant
	// toVisit has the names that the visitors try after the present step.
	toVisit map[string]bool
	// wronglyPassed says that a command of that step must have been refused, and was not.
	wronglyPassed error
	// reused counts for all seeds.
	reused reuseTally
}

func newOwnership() ownership {
	return ownership{owners: map[string][]*occupant{}, toVisit: map[string]bool{}, reused: reuseTally{}}
}

func newOccupancy() occupancy {
	return occupancy{
		occupantOf: map[flotilla.GroupID]*occupant{},
		revoked:    map[string]nameRevocation{},
		reserved:   map[string]reservation{},
		turnovers:  map[string]int{},
		certified:  map[string][]visitor{},
	}
}

// moveIn gives a free name a new occupant.
func (w *crossing) moveIn(k *tenant) {
	w.occupants++
	w.occupy(k, &occupant{name: k.name, number: w.occupants})
}

// occupy gives a name an occupant, which may have had it before. That gets a certificate, and goes
// on trying it after it has left.
func (w *crossing) occupy(k *tenant, o *occupant) {
	k.occupant = o
	k.previous = nil
	w.forgetStays(func(s *stay) bool {
		// A former location of the backup learns nothing of an occupant that returns.
		return s.name == k.name && (s.at.IsZero() || s.occupant == o && s.source.URL != w.bucket)
	})
	// A revocation may be undone only while the name stays with its tenant.
	if w.rulingOnNew(k) == mustPass || w.rulingOn(k, o) == mustRefuse {
		w.restrictUndoing(k.name, mustRefuse)
	} else if w.rulingOn(k, o) == eitherWay {
		w.restrictUndoing(k.name, eitherWay)
	}
	if o == nil {
		return
	}
	o.clienteles = append(o.clienteles, w.clienteleOf(k.name))
	w.certified[k.name] = append(w.certified[k.name], w.certify(k.name, fmt.Sprint("the certificate of ", o)))
	w.toVisit[k.name] = true
}

// moveOut records that the occupant of a name loses it. isSaved says that the backup must get its
// last policy. It returns the occupant if that can then be brought back.
func (w *crossing) moveOut(k *tenant, isSaved bool) *occupant {
	w.reserve(k.name, mustRefuse, k.occupant)
	if k.occupant != nil {
		k.occupant.last = k.terms
		k.occupant.left = time.Now()
	}
	if k.occupant == nil || !isSaved {
		// A reader cannot rule out that a keyspace which it lacks was an earlier occupant's.
		w.forgetStays(func(s *stay) bool { return s.name == k.name })
		return nil
	}
	return k.occupant
}

// hand gives the keys of c to the occupant of a name. Call it only where the operator has asked for
// that.
func (w *crossing) hand(c *content, k *tenant) {
	w.toVisit[k.name] = true
	for key := range c.writes {
		owners, isKnown := w.owners[key]
		switch {
		case k.occupant == nil:
			delete(w.owners, key)
		case isKnown && !slices.Contains(owners, k.occupant):
			w.owners[key] = append(owners, k.occupant)
		}
	}
}

// noteStays runs when the backup has the present catalog, and all writes of the keyspaces that have
// a quorum. It takes the time of the last command, and not the present one. The backup knows only
// within a round when the next keyspace has got the name, and refuses the times of that round.
func (w *crossing) noteStays() {
	source := w.backupSource()
	w.forgetStays(func(s *stay) bool { return s.source.URL == source.URL && s.source.Timeline != source.Timeline })
	for _, k := range filtered(w.tenants, w.works) {
		if k.occupant == nil || w.other != nil {
			continue
		}
		w.forgetStays(func(s *stay) bool { return s.group == k.group })
		w.stays = append(w.stays, &stay{
			occupant: k.occupant,
			group:    k.group,
			source:   source,
			at:       k.heldAt,
			content:  k.content,
			revision: k.revision,
		})
	}
}

func (w *crossing) forgetStays(which func(*stay) bool) { w.stays = slices.DeleteFunc(w.stays, which) }

// forgetOccupants is for a recovery that has lost changes of the catalog.
func (w *crossing) forgetOccupants() {
	w.stays = nil
	clear(w.owners)
	clear(w.occupantOf)
	clear(w.certified)
	for _, k := range w.tenants {
		k.occupant = nil
		k.previous = nil
		w.revoked[k.name] = nameRevocation{at: time.Now(), undoing: eitherWay}
		w.reserve(k.name, eitherWay, nil)
	}
	// The revocation of a turnover may be lost too.
	for _, c := range w.clients {
		c.clientele = w.clienteleOf(c.keyspace)
	}
}

// isRevokedSinceItLeft reports whether the certificates of its name were revoked after an occupant
// had lost that. Those that work now are then another occupant's.
func (w *crossing) isRevokedSinceItLeft(o *occupant) bool {
	r := w.revoked[o.name]
	return r.isCertain && !r.at.Before(o.left)
}

// dueTerms returns the terms with which an occupant must come back under its free name.
func (w *crossing) dueTerms(o *occupant) terms {
	if w.isRevokedSinceItLeft(o) {
		return terms{suspended: o.last.suspended}
	}
	return o.last
}

// visitor is a client that tries to read the keys of a name.
type visitor struct {
	description string
	tls         func() *tls.Config
	// isAdmitted reports whether an occupant with these terms admits it, unless it is suspended.
	isAdmitted func(*occupant, terms) bool
	// clientele is that of its certificate, if that names a keyspace.
	clientele clientele
}

// certify returns a visitor with a new certificate for a name.
func (w *crossing) certify(name, certificate string) visitor {
	conf := w.cluster.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name})
	of := w.clienteleOf(name)
	return visitor{
		"a client with " + w.prefix() + certificate,
		func() *tls.Config { return conf },
		func(o *occupant, _ terms) bool { return slices.Contains(o.clienteles, of) },
		of,
	}
}

// visitors returns one client of each kind that a policy can admit to a name, and those of all
// tenants that have had the name.
func (w *crossing) visitors(name string) []visitor {
	all := []visitor{
		{
			description: "a client without a certificate",
			tls:         w.cluster.AnonymousTLS,
			isAdmitted:  func(_ *occupant, t terms) bool { return t.open },
		},
		w.certify(name, "a new certificate for "+name),
	}
	all = append(all, w.certified[name]...)
	// Sites that share their CA cannot tell their certificates apart.
	if w.other != nil && w.other.cluster.CA != w.cluster.CA {
		all = append(all, w.other.certified[name]...)
	}
	for ca := range w.cas {
		all = append(all, visitor{
			description: fmt.Sprint("a client of CA ", ca),
			tls:         func() *tls.Config { return w.cluster.ForeignTLS(w.cas[ca], "app") },
			isAdmitted:  func(_ *occupant, t terms) bool { return t.trusts[ca] },
		})
	}
	return all
}

// admits reports whether an occupant admits a visitor now, or did when it lost its name.
func (w *crossing) admits(o *occupant, v visitor) bool {
	if k := w.tenant(o.name); k.occupant == o {
		return v.isAdmitted(o, k.terms)
	}
	return v.isAdmitted(o, o.last)
}

// checkWhoReads lets each visitor read the keys of the names that the step has given, or given keys
// or clients. Handshakes are dear, so checkClients judges the other steps.
func (w *crossing) checkWhoReads() {
	for _, k := range w.tenants {
		if w.toVisit[k.name] && k.occupant != nil && !k.suspended && w.takesClients(k.group) {
			w.checkVisitors(k.name, w.visitors(k.name), !k.follows && k.fence == unfenced)
		}
	}
}

// checkVisitors fails if a visitor reads a key that is not for it. mustServe says that the keyspace
// must answer an administrator.
func (w *crossing) checkVisitors(name string, visitors []visitor, mustServe bool) {
	id := pick(w.dice('v'), w.in(up)...)
	request := &pb.RangeRequest{Key: []byte(writePrefix), RangeEnd: []byte("w0"), KeysOnly: true}
	request.Serializable = !mustServe // a copy serves no other reads
	if mustServe {                    // one that does not serve yet would keep everybody out
		operator := w.dialKeyspace(id, name)
		defer operator.Close()
		w.eventually(time.Second, func() error {
			return errOf(pb.NewKVClient(operator).Range(w.within(putTimeout), request))
		})
	}

	for _, v := range visitors {
		conn := etcdcaller.At(w.cluster, w.cluster.Node(id).Addr, cheapTLS(v.tls())).Dial(w.t, name+".etcd.test")
		// A refusal has no keys.
		read, _ := pb.NewKVClient(conn).Range(w.within(putTimeout), request)
		_ = conn.Close()
		for _, kv := range read.GetKvs() {
			owners, isKnown := w.owners[string(kv.Key)]
			w.reused[keyRead] += weightIf(isKnown, 1)
			if !isKnown || slices.ContainsFunc(owners, func(o *occupant) bool { return w.admits(o, v) }) {
				continue
			}
			gap := w.gapFor(v)
			if gap == "" {
				w.failf("%s reads another tenant's key in %s: %s belongs to %v, which does not admit it",
					v.description, name, kv.Key, owners)
			}
			w.reused[gap]++
		}
	}
}

// gapFor returns the known gap by which a visitor reads another tenant's key, or "". A keyspace
// goes on admitting the other site's certificates for its name after a turnover there, unless its
// declaration sees that. So only a later tenant of the other site can get through.
func (w *crossing) gapFor(v visitor) string {
	if w.other == nil || v.clientele.site != w.other.name {
		return ""
	}
	k := w.tenant(v.clientele.name)
	isEarlier := func(c clientele) bool { return c.site == v.clientele.site && c.turnovers < v.clientele.turnovers }
	switch {
	case !slices.ContainsFunc(k.occupant.clienteles, isEarlier):
		return ""
	case !w.covers(k.name), !w.mustMirror():
		return gapAtStandby
	}
	return ""
}

// checkLastPolicy runs when a restore has brought an occupant back under its name, and the model
// has the terms that are due.
func (w *crossing) checkLastPolicy(k *tenant) {
	if got := w.termsOf(k.group); got != k.terms {
		w.failf("%s is restored with %+v, and its tenant's last policy gives %+v", k.name, got, k.terms)
	}
	if k.occupant == nil || w.other != nil {
		return
	}
	if got := w.view().AuditsWrites(k.group); got != k.occupant.audits {
		w.failf("%v is restored with audit-writes %t, which is not its last setting", k.occupant, got)
	}
	w.reused[policyJudged]++
}

// reuseTally counts what the record has judged in all seeds.
type reuseTally map[string]int

const (
	keyRead          = "keys that a client has read"
	policyJudged     = "policies of restored tenants"
	earlierReturned  = "restores of an earlier tenant under the free name"
	revocationStayed = "revocations that could not be undone"
	overriddenByFlag = "restores with --other-tenant"
	fromFormerPlace  = "restores from a former location"
	afterMove        = "restores of what only the move has saved"
	resumedCopy      = "resumed keyspaces"
	gapAtStandby     = "KNOWN GAP: keys read at a standby that has missed a reuse"

	// These follow a way of giving a name.
	refusedSuffix  = ": refusals of another tenant"
	returnedSuffix = ": returns of the same tenant"
)

// report logs the counts, and fails a run of at least enough seeds in which one of them is zero.
func (c reuseTally) report(t *testing.T, seeds, enough uint64, further ...string) {
	t.Log("names used again:", c)
	for _, what := range append(further, keyRead, policyJudged, earlierReturned, inPlace+refusedSuffix, resumedCopy) {
		if seeds >= enough && c[what] == 0 {
			t.Errorf("there were no %s, so nothing was judged", what)
		}
	}
}
