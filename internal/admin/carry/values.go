package carry

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
	"flotilla/raft/wire"
)

// TenantValues returns the properties of a keyspace as a map from name to text, so that two
// keyspaces can be compared.
//
// A property is something that a keyspace or a cluster has besides its keys, such as a quota or a
// trusted CA. The tables property.Tenant and property.Cluster list them all, with the struct fields
// that hold each. Property.Value formats those fields, and returns "" if they are unset.
//
// The properties of a keyspace are in two places: g is its entry in the catalog, and h has the
// values in its own replicated state. Properties that are unset, or that no operator has chosen
// (Bookkeeping), are left out.
func TenantValues(g catalog.Group, h state.Head) map[string]string {
	return values(property.Tenant, func(p *property.Property) string {
		if p.Name != property.Trust {
			return cmp.Or(p.Value(&g), headValue(p, &h))
		}
		// The property Trust is shown as the fingerprints of the trusted CAs. An issuer is the CA
		// of another cluster, and is shown with that cluster's name.
		var fingerprints []string
		for _, ca := range g.Access.Authorities {
			fingerprints = append(fingerprints, fmt.Sprintf("%.8x", ca.Fingerprint()))
		}
		for _, issuer := range g.Access.Issuers {
			fingerprints = append(fingerprints, fmt.Sprintf("%s:%.8x", issuer.Cluster, issuer.CA.Fingerprint()))
		}
		return strings.Join(fingerprints, " ")
	})
}

// headValue returns the text of a property that is stored in h. It shows only what an operator has
// chosen. So it leaves out the alarms that the keyspace raised automatically, which have Member 0,
// and the default quota. If the keyspace has a link to a source that it follows, the text has the
// link's settings, but not its progress.
func headValue(p *property.Property, h *state.Head) string {
	chosen := *h
	chosen.Alarms = slices.DeleteFunc(slices.Clone(h.Alarms), func(a state.Alarm) bool {
		return a.Member == 0
	})
	if chosen.Quota == mvccwire.DefaultQuota {
		chosen.Quota = 0
	}
	if l, _ := linkwire.Read([]byte(h.Link)); l.State != linkwire.None {
		chosen.Link = fmt.Sprintf("follows=%t source=%v credentials=%q forward=%t",
			l.Follows(), l.Endpoints, l.Credentials, l.Forward)
	}
	return p.Value(&chosen)
}

// ClusterValues returns the properties of a cluster in the same form as TenantValues.
func ClusterValues(v *catalog.View) map[string]string {
	parts := partsOf(v)
	return values(property.Cluster, func(p *property.Property) string { return p.Value(parts...) })
}

// partsOf returns the structs whose fields hold the properties of a cluster: the catalog, the entry
// of group 0, and each node that is not removed. Property.Value picks its fields from them by type.
func partsOf(v *catalog.View) []any {
	meta, _ := v.FindGroup(wire.MetadataGroup)
	parts := []any{v, &meta}
	for _, n := range v.Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			parts = append(parts, &n)
		}
	}
	return parts
}

// values maps the name of each property in t to its text, except for unset properties and
// bookkeeping.
func values(t property.Table, value func(*property.Property) string) map[string]string {
	all := map[string]string{}
	for _, p := range t {
		if text := value(p); text != "" && !p.Bookkeeping {
			all[p.Name] = text
		}
	}
	return all
}

// TenantNotes returns a note for the operator that lists the access and settings which the keyspace
// g loses when it is restored or copied. path is the kind of restore or copy. TenantNotes returns
// nil if nothing is lost.
func TenantNotes(path property.Path, g catalog.Group) []string {
	if dropped := property.Tenant.Dropped(path, &g); len(dropped) > 0 {
		return []string{"not carried over from the original: " + dropped.Names()}
	}
	return nil
}

// ClusterNotes returns a note for each property that the cluster v loses in a restore of the kind
// path. If a command brings the property back (Property.Back), the note has that command, with the
// lost value filled in.
func ClusterNotes(path property.Path, v *catalog.View) (notes []string) {
	for _, p := range property.Cluster.Dropped(path, partsOf(v)...) {
		note := "not carried over: the " + p.Name
		if p.Back != "" {
			note += "; to get it back: " + withValue(p.Back, commandValue(p, v))
		}
		notes = append(notes, note)
	}
	return notes
}
