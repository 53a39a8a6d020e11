package standby

import (
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
)

// An issuer is the CA of another flotilla cluster. A keyspace accepts a certificate from one of its
// issuers if the certificate is for the keyspace's name. A copy needs the source as an issuer, so
// that the original's clients can connect after a failover. It keeps its issuers when it takes
// over, and hands them on to its own copy.
//
// One rule keeps a CA that was rotated out from living on in these lists: an issuer that bears the
// name of one of the two sites counts only while one of them has that CA. Sites are told by their
// cluster's name, because a restore changes a cluster's id, and may well come with a new CA.

// isRetired reports whether neither site has the issuer's CA, although it bears the name of one.
func (c *comparison) isRetired(issuer catalog.Issuer) bool {
	present := slices.Concat(c.here.Issuers, c.there.Issuers)
	return hasCluster(present, issuer.Cluster) && !slices.ContainsFunc(present, issuer.IsSameCA)
}

func hasCluster(issuers []catalog.Issuer, name string) bool {
	return slices.ContainsFunc(issuers, func(i catalog.Issuer) bool { return i.Cluster == name })
}

// issuersOf returns the issuers that a copy needs, so that every valid certificate of its original
// works at the copy too. Those are the source cluster's own CAs and the original's issuers.
func (c *comparison) issuersOf(original *side) []catalog.Issuer {
	ofSource := slices.Clone(c.there.Issuers)
	for i := range ofSource {
		ofSource[i].After = original.OwnAfter
	}
	return c.worthStoring(slices.Concat(ofSource, original.Issuers))
}

// worthStoring returns issuers without duplicates, retired CAs and this cluster's own.
func (c *comparison) worthStoring(issuers []catalog.Issuer) (list []catalog.Issuer) {
	for _, issuer := range issuers {
		if !slices.ContainsFunc(c.here.Issuers, issuer.IsSameCA) &&
			!c.isRetired(issuer) &&
			!slices.ContainsFunc(list, issuer.IsSameCA) &&
			len(list) < catalog.MaxAuthorities {
			list = append(list, issuer)
		}
	}
	return list
}

// renewIssuers makes the issuers of every keyspace here follow the rotations of the two sites. That
// includes those that get no policy from the source: keyspaces that have taken over or are set
// aside, and copies that are held back or have lost their original. It returns the keyspaces for
// which it has failed.
func (c *comparison) renewIssuers(ctx context.Context, local localCluster) (left []string, failure error) {
	ctx, cancel := context.WithTimeout(ctx, policyTimeout)
	defer cancel()
	for _, k := range local.node.Host().View().Keyspaces() {
		// Read the present list. The one in c may lack a distrust that has happened since.
		has := local.node.Host().View().Issuers(k.Name)
		renewed := c.renewedIssuers(k.Name, has)
		if slices.Equal(renewed, has) {
			continue
		}
		if err := local.SetIssuers(ctx, k.Name, renewed); err != nil {
			left, failure = append(left, k.Name), err
		}
	}
	return left, failure
}

// renewedIssuers returns what becomes of has, the issuers of the keyspace name.
//
// Every keyspace loses the retired ones. One that has taken over from the source also gains the
// source's new CAs, because its clients may still get their certificates there. It gains no CA that
// is older than one which it keeps, or the distrust of a stolen CA would be undone while the source
// is still rotating it out.
func (c *comparison) renewedIssuers(name string, has []catalog.Issuer) []catalog.Issuer {
	list := slices.DeleteFunc(slices.Clone(has), c.isRetired)
	if len(has) == 0 {
		return list
	}
	if at := c.givenUpAt(name); at != 0 {
		for i, issuer := range list {
			if issuer.Until == 0 && issuer.After < at && slices.ContainsFunc(c.there.Issuers, issuer.IsSameCA) {
				list[i].Until = at
			}
		}
	}
	if !c.hasTakenOver(name) {
		return list
	}
	for _, offered := range c.there.Issuers {
		isSuperseded := slices.ContainsFunc(has, func(kept catalog.Issuer) bool {
			return slices.ContainsFunc(c.there.Issuers, kept.IsSameCA) && validFrom(kept).After(validFrom(offered))
		})
		if hasCluster(has, offered.Cluster) && !isSuperseded {
			offered.After = c.keyspacesThere[name].OwnAfter
			list = append(list, offered)
		}
	}
	return c.worthStoring(list)
}

// givenUpAt returns the time at which the source has revoked a name whose tenant it no longer has,
// and whose keyspace here takes writes. It returns 0 if there is no such time. The source's later
// certificates may be for its next tenant. The earlier ones must go on working, because tidying up
// the old site must not lock out the clients of the new one.
func (c *comparison) givenUpAt(name string) uint64 {
	here, there := c.keyspacesHere[name], c.keyspacesThere[name]
	if !c.revoked[name] || here == nil || here.link.Follows() {
		return 0
	}
	if slices.Contains(c.there.Former, name) {
		return 0 // The revocation is older than the deletion.
	}
	if there != nil && (there.Fenced || there.link.Follows() || there.Lineage == here.Lineage) {
		return 0
	}
	// A revocation that the keyspace has seen as a copy was meant for an earlier tenant.
	if at := revokedAt(c.there, name); at != revokedAt(c.here, name) {
		return at
	}
	return 0
}

func revokedAt(s *ops.Site, name string) uint64 {
	for r := range s.RevokedNames.From(name).All() {
		if r.Name == name {
			return r.At
		} else if r.Name > name {
			break
		}
	}
	return 0
}

// hasTakenOver reports whether the keyspace name takes writes here, and the source has only its
// copy or its fenced predecessor. Any other keyspace of that name may be another tenant's.
func (c *comparison) hasTakenOver(name string) bool {
	there := c.keyspacesThere[name]
	_, isPrimary := slices.BinarySearch(c.primary, name)
	return there != nil && (there.Fenced || there.link.Follows()) && isPrimary
}

func validFrom(issuer catalog.Issuer) time.Time {
	ca, err := x509.ParseCertificate([]byte(issuer.CA))
	if err != nil {
		return time.Time{}
	}
	return ca.NotBefore
}

// retiredIssuers returns a warning if keyspaces of either site accept a retired CA. Their clients
// may still depend on it, as when a lost site was replaced by one with a new CA.
func (c *comparison) retiredIssuers() []string {
	names := map[string]bool{}
	for _, site := range []map[string]*side{c.keyspacesHere, c.keyspacesThere} {
		for name, k := range site {
			if slices.ContainsFunc(k.Issuers, c.isRetired) {
				names[name] = true
			}
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("certificates of a CA that neither cluster has any more still open %s, and this "+
		"declaration ends that here: give those clients new ones, and end it at the source with "+
		"`flotilla keyspace distrust`, or by declaring it the standby of this cluster",
		survey.Names("keyspace", slices.Sorted(maps.Keys(names))))}
}
