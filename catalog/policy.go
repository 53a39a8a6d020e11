package catalog

import (
	"encoding/base64"
	"slices"

	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/raft/wire"
)

// Policy is what the catalog says of a tenant. A keyspace gets it together with its name, so that
// it never serves without it (server/keyspaces/DESIGN.md#seal-then-swap).
type Policy struct {
	// Tenant, unless it is 0, is the keyspace's tenant id.
	Tenant uint64
	// Access and Settings count only for a name that is free. Otherwise those of the keyspace
	// that has the name are newer, and pass to its successor.
	Access   Access
	Settings GroupSettings
}

// IsZero reports whether p says nothing.
func (p Policy) IsZero() bool { return p.Tenant == 0 && p.Access.IsZero() && p.Settings.IsZero() }

// Policy returns the part of g's row that a restore gives back with the name. cluster is the id of
// the cluster that has stored the row.
func (g *Group) Policy(cluster wire.ClusterID) Policy {
	return Policy{Tenant: g.TenantID(cluster), Access: g.Access, Settings: g.Settings}
}

// Text encodes p for a request. It is empty for the zero Policy.
func (p Policy) Text() string {
	if p.IsZero() {
		return ""
	}
	return base64.RawStdEncoding.EncodeToString(codec.Marshal(&p))
}

// ParsePolicy is the reverse of Policy.Text.
func ParsePolicy(text string) (p Policy, _ error) {
	encoded, err := base64.RawStdEncoding.DecodeString(text)
	if err == nil && text != "" {
		err = codec.Unmarshal(encoded, &p)
	}
	return p, err
}

// SwapWithPolicy is a Swap that also gives the successor a Policy. It needs upgrade level 8. If the
// catalog cannot take the policy, the outcome is RefusedInvalid, and the name does not move.
type SwapWithPolicy struct {
	Swap   Swap
	Policy Policy
}

// Append implements Change.
func (c SwapWithPolicy) Append(dst []byte) []byte { return appendChange(dst, kindSwapWithPolicy, &c) }

func (c SwapWithPolicy) apply(s *pendingView, _ wire.Term) Result {
	g, _ := s.FindGroup(c.Swap.ID)
	isRepeated, nameIsFree := g.Name == c.Swap.Name, c.Swap.Old == 0
	g.Access, g.Settings = c.Policy.Access, c.Policy.Settings
	if s.Level() < level.Version08 || (nameIsFree && !isRepeated && !s.admitsPolicyOf(&g)) {
		return Result{RefusedInvalid, uint64(c.Swap.ID)}
	}
	r := c.Swap.applyAs(s, c.Policy.Tenant)
	if r.Outcome != Done {
		return r
	}

	g, _ = s.FindGroup(c.Swap.ID)
	if nameIsFree {
		g.Access, g.Settings = c.Policy.Access, c.Policy.Settings
		s.settleMissing(&g)
	}
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// admitsPolicyOf reports whether the catalog can store the access and the settings of the keyspace
// g, which has none so far.
func (s *pendingView) admitsPolicyOf(g *Group) bool {
	a := g.Access
	fits := s.trustBytes()+a.bytes() <= MaxTrustBytes
	return !a.isOfCluster() && fits && slices.IsSorted(a.Authorities) && s.validGroupSettings(g) == nil
}

// settleMissing removes the records of Group.Missing for the properties that the keyspace g has.
func (s *pendingView) settleMissing(g *Group) {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	meta.Missing = without(meta.Missing, func(m Missing) bool {
		isSet := func(p *property.Property) bool { return p.Name == m.Name && p.Value(g) != "" }
		return m.Keyspace == g.Name && slices.ContainsFunc(property.Tenant, isSet)
	})
	s.putGroup(meta)
}
