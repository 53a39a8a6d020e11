// Package dryrun is a node's side of `flotilla apply`, the command that makes a cluster match the
// settings and keyspaces that a file declares. The package describes the current keyspaces, and
// tries the declared values on a copy of the catalog. It proposes no change. It also wakes no
// sleeping keyspace.
//
//	dryrun.go    answers ops.Describe, a page at a time
//	settings.go  tries settings, and finds an order in which they can be set
//	sizes.go     reads quotas and sizes, which only the replicas of a keyspace know
//	writerate.go says whose writes a lower write rate would hold back
//	past.go      says which unused names once had data
//	site.go      describes the whole cluster for its standby
package dryrun

import (
	"context"
	"crypto/x509"
	"errors"
	"slices"
	"sort"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/property"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
)

const (
	// pageKeyspaces is the most keyspaces in one reply, which is called a page.
	pageKeyspaces = 256
	// pageBytes is the size after which a page takes no further keyspace. It is half of the limit
	// of a reply, so that even the largest keyspace fits if it is added last.
	pageBytes = ops.MaxReplyBytes / 2
)

// dryRun is the state of one call of Describe. now is the current catalog, and after is the catalog
// as it would be with the declared settings of the cluster.
type dryRun struct {
	admin      *steward.Admin
	now, after *catalog.View
	sharing    *certauth.Sharing
	// createsKeyspace says that some declared keyspace does not exist yet. changesCAs says that
	// some declared CA would change the catalog. Describe then reports how much room the catalog
	// has for more groups, or for more CAs.
	createsKeyspace, changesCAs bool
}

// Describe answers the administrative operation ops.Describe. The request q has what an operator's
// file declares: settings of the cluster, and keyspaces with their settings and trusted CAs. The
// reply has the present state of those things, and says which of the changes would be refused. The
// client makes its plan from that.
//
// The keyspaces come a page at a time, and More in the reply says that some were left out. If q.All
// is set, the page has the existing keyspaces whose names sort after q.After, instead of the
// declared ones.
func Describe(ctx context.Context, host *flotilla.Host, q ops.Declaration) (ops.Description, error) {
	if err := inside.CatchUp(ctx, host, catalogsync.ModeOf(ctx)); err != nil {
		return ops.Description{}, err
	}
	r := dryRun{admin: inside.Admin(host), now: host.View()}
	r.sharing = certauth.SharingIn(r.now)
	group0, _ := r.now.FindGroup(wire.MetadataGroup)
	d := ops.Description{
		Level:    r.now.Level(),
		Settings: settingsOf(r.now, &group0),
		Standby:  group0.Standby,
	}
	// The record of group 0 holds the settings of the whole cluster. Its field Missing lists what a
	// restore of the cluster has not brought back. Report whether that includes the declaration
	// that the cluster is a standby of another.
	d.StandbyMissing = slices.ContainsFunc(group0.Missing, func(m catalog.Missing) bool {
		return m.Name == property.Standby
	})
	// A trial is a declared setting that differs from the current one, with the refusal that it
	// would meet, if any.
	d.Trials, r.after = tryCluster(r.now, q.Settings)
	if q.All {
		q.Keyspaces = keyspacesAfter(r.now, q.After)
	}

	bytes := 0
	for i, want := range q.Keyspaces {
		d.More = i == pageKeyspaces || bytes > pageBytes
		if d.More {
			break
		}
		k := r.describeKeyspace(want)
		d.Keyspaces = append(d.Keyspaces, k)
		bytes += ops.EncodedSize(&k)
	}
	if r.createsKeyspace {
		d.FreeGroups = uint64(max(r.now.RoomForGroups(), 0))
	}
	if r.changesCAs {
		d.FreeTrustBytes = freeTrustBytes(r.now)
	}
	// Add the quotas and sizes, which are not in the catalog, by asking the replicas.
	fillSizes(ctx, host, d.Keyspaces)
	r.addRateCosts(ctx, host, &d)
	return d, nil
}

// keyspacesAfter returns the keyspaces whose names sort after name. It returns one more than fit on
// a page, so that the caller can tell whether more follow.
//
// It leaves out the keyspaces that are set aside.
func keyspacesAfter(v *catalog.View, name string) (page []ops.DeclaredKeyspace) {
	all := v.Keyspaces()
	first := sort.Search(len(all), func(i int) bool { return all[i].Name > name })
	for i := first; i < len(all) && len(page) <= pageKeyspaces; i++ {
		if !v.StageOf(all[i].Group).IsSetAside() {
			page = append(page, ops.DeclaredKeyspace{Name: all[i].Name})
		}
	}
	return page
}

// describeKeyspace returns the current state of a keyspace, which need not exist, and whether the
// declared settings and CAs would be accepted.
func (r *dryRun) describeKeyspace(want ops.DeclaredKeyspace) ops.DescribedKeyspace {
	k := ops.DescribedKeyspace{Name: want.Name}
	// g is a placeholder with default settings, and with an id that no group has. It is replaced
	// below if the keyspace exists.
	g := catalog.Group{ID: wire.MaxNumber, Name: want.Name}
	if id, exists := r.now.Keyspace(want.Name); exists {
		g, _ = r.now.FindGroup(id)
		k.Group, k.Trials = id, tryExisting(r.now, r.after, g, want.Settings)
		k.Tenant, k.Lineage = r.now.TenantOf(id), g.LineageID(r.now.Identity.ClusterID)
		k.OwnAfter = r.now.OwnAfter(g.Name)
		meta, _ := r.now.FindGroup(wire.MetadataGroup)
		// Say whether a restore has failed to bring back the keyspace's trusted CAs.
		k.TrustMissing = slices.ContainsFunc(meta.Missing, func(m catalog.Missing) bool {
			return m.Keyspace == g.Name && m.Name == property.Trust
		})
	} else {
		r.createsKeyspace = true
		// new(g) is a copy of g, which tryAll changes. g itself must keep the defaults, which are
		// reported below.
		k.Trials = tryAll(r.after, new(g), want.Settings)
		if _, taken := r.now.NameOwner(want.Name); taken {
			k.NameRefusal = "a keyspace of this name is being imported or restored: apply again when that has ended"
		} else if err := r.admin.CheckName(want.Name, catalog.Provenance{}); err != nil {
			k.Reserved = reason(err)
		}
		reservation := r.now.Reservation(want.Name)
		k.Lifted, k.LastLineage = reservation.State == catalog.NameLifted, reservation.Lineage
		// Report whether a keyspace of this name was deleted. WasDeleted also concludes that from
		// revoked certificates of the name. But a restore records such revocations before the
		// keyspace's data arrives. So a name that is being restored (NameRefusal is set) does not
		// count as deleted.
		k.Deleted = k.NameRefusal == "" && certauth.WasDeleted(r.now, want.Name)
	}

	k.Settings = settingsOf(r.now, &g)
	k.Open = g.Access.Open
	k.Suspended = g.Access.Suspended
	k.Issuers = g.Access.Issuers
	for _, der := range g.Access.Authorities {
		k.Trust = append(k.Trust, r.describeCA(g.Name, der))
	}

	r.tryTrust(&k, &g, want)
	return k
}

// describeCA describes a CA that the keyspace trusts.
func (r *dryRun) describeCA(keyspace string, der catalog.Authority) ops.TrustedCA {
	trusted := ops.TrustedCA{DER: []byte(der)}
	if ca, err := x509.ParseCertificate(trusted.DER); err == nil {
		trusted.Home = certauth.IsHome(r.now, keyspace, ca)
		trusted.NoHome = !trusted.Home && (certauth.HasNoHome(r.now, certauth.IDOf(ca)) || r.hasLostHome(ca))
		trusted.Chosen = certauth.IsChosen(r.now, certauth.IDOf(ca))
	}
	return trusted
}

// hasLostHome reports whether the clients of ca are refused unless they name a keyspace, because
// its home is deleted or has distrusted it. A dump must say so, or a new cluster would give them to
// another keyspace.
func (r *dryRun) hasLostHome(ca *x509.Certificate) bool {
	id := certauth.IDOf(ca)
	b, _ := certauth.Find(r.now, id)
	isSame := func(der catalog.Authority) bool {
		other, err := x509.ParseCertificate([]byte(der))
		return err == nil && certauth.IDOf(other) == id
	}
	for g := range r.now.Live() {
		if b.LeadsTo(g.Name) {
			return !slices.ContainsFunc(g.Access.Authorities, isSame)
		}
	}
	return b.HasHome()
}

// tryTrust checks the CAs that want declares for the keyspace g, and records warnings and the first
// refusal in k.
//
// Several keyspaces may trust one CA. The CA's "home" is the keyspace that its clients reach if
// they name none. A declared CA changes something if it is not trusted yet, or if its home is
// declared to be another than it is. Only such CAs are checked.
func (r *dryRun) tryTrust(k *ops.DescribedKeyspace, g *catalog.Group, want ops.DeclaredKeyspace) {
	var changed []*x509.Certificate
	for _, declared := range want.Trust {
		ca, err := x509.ParseCertificate(declared.DER)
		if err == nil {
			i := slices.Index(g.Access.Authorities, catalog.Authority(ca.Raw))
			if i >= 0 && k.Trust[i].Meets(declared) {
				if declared.Home && !k.Trust[i].Chosen {
					r.tryConfirmation(&k.Trust[i], g.Name, ca)
				}
				continue
			}
			err = r.admin.TryAuthority(ca)
		}
		r.changesCAs = true
		if err != nil {
			k.TrustRefusal = reason(err)
			return
		}
		choice := certauth.ChoiceOf(declared.Home, declared.NoHome)
		k.Warnings = append(k.Warnings, certauth.Warnings(r.now, g.Name, ca, choice)...)
		changed = append(changed, ca)
	}
	k.Unchosen = r.sharing.Unchosen(g.Name, changed...)
}

// tryConfirmation records in trusted what it would do to choose the keyspace as the home of ca,
// which it is already.
func (r *dryRun) tryConfirmation(trusted *ops.TrustedCA, keyspace string, ca *x509.Certificate) {
	trusted.Warnings = certauth.Warnings(r.now, keyspace, ca, certauth.MoveHere)
	trusted.Alone = len(trusted.Warnings) == 0 && certauth.IsAlone(r.now, ca)
}

// freeTrustBytes returns how many more bytes of CA certificates the catalog can hold.
func freeTrustBytes(v *catalog.View) uint64 {
	free := catalog.MaxTrustBytes
	for g := range v.Live() {
		for _, der := range g.Access.Authorities {
			free -= len(der)
		}
	}
	return uint64(max(free, 0))
}

// reason returns the text of a refusal without its code.
func reason(err error) string {
	if e, ok := errors.AsType[*wire.Error](err); ok && e.Detail != "" {
		return e.Detail
	}
	return err.Error()
}
