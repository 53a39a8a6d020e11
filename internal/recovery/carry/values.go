package carry

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/format/property"
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
	"flotilla/raft/wire"
)

// TenantValues returns the properties that are set for a keyspace, by name, without the
// bookkeeping. The texts are for comparing.
func TenantValues(g catalog.Group, h state.Head) map[string]string {
	return values(property.Tenant, func(p *property.Property) string {
		if p.Name != property.Trust {
			return cmp.Or(p.Value(&g), headValue(p, &h))
		}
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

// headValue is Property.Value without what a keyspace changes by itself.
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

// ClusterValues is TenantValues for a cluster.
func ClusterValues(v *catalog.View) map[string]string {
	parts := partsOf(v)
	return values(property.Cluster, func(p *property.Property) string { return p.Value(parts...) })
}

// partsOf returns the structs that hold the properties of a cluster.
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

func values(t property.Table, value func(*property.Property) string) map[string]string {
	all := map[string]string{}
	for _, p := range t {
		if text := value(p); text != "" && !p.Bookkeeping {
			all[p.Name] = text
		}
	}
	return all
}

// TenantNotes names the access and settings of g that a path does not carry over.
func TenantNotes(path property.Path, g catalog.Group) []string {
	if dropped := property.Tenant.Dropped(path, &g); len(dropped) > 0 {
		return []string{"not carried over from the original: " + dropped.Names()}
	}
	return nil
}

// ClusterNotes names what a path does not carry over of the cluster v.
func ClusterNotes(path property.Path, v *catalog.View) (notes []string) {
	for _, p := range property.Cluster.Dropped(path, partsOf(v)...) {
		note := "not carried over: the " + p.Name
		if p.Back != "" {
			note += "; to get it back: " + withValue(p.Back, hint(p, v))
		}
		notes = append(notes, note)
	}
	return notes
}
