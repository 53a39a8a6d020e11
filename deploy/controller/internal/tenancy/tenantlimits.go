package tenancy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"flotilla/internal/admin/tenant/settings"
)

// Some settings of a keyspace are limits, such as write-rate, with which the operator bounds the
// tenant. The spec belongs to the tenant, so it may only lower them
// (server/DESIGN.md#limits-of-a-tenant).
//
// A keyspace stores one value for each limit, so the tenant's overwrites the operator's. The claim
// therefore notes both (loweredLimit). Any value that the controller has not written is the
// operator's. The operator's value is put back when the spec drops the limit, and when the
// operator's has become the lower one, as after a change of the cluster's write-rate.
//
// Limits are no part of the plan in keyspaces.go. A tenant could otherwise keep an old value in
// force, by making the rest of its spec invalid.

// loweredLimit records that a keyspace has a value of its tenant for one limit.
type loweredLimit struct {
	// Operator is the value that the keyspace would have without the spec.
	Operator string `json:"operator"`
	// Tenant has the value that the controller has written. During a change it has the old value
	// and the new one, because the controller may crash before or after the write.
	Tenant []string `json:"tenant"`
}

// isLimit reports whether the named setting is a limit.
func isLimit(name string) bool {
	s := settings.Keyspace.Find(name)
	return s != nil && s.Limit != nil
}

// syncTenantLimits gives each keyspace to which the tenant has access the lower of the operator's
// limits and those in spec. It refuses a higher or invalid value, and treats that as absent.
func (p *reconciliation) syncTenantLimits(ctx context.Context, spec map[string]string) (firstErr error) {
	granted, main := p.record.grantedClaims()
	for _, c := range granted {
		for _, s := range settings.Keyspace.All() {
			if s.Limit != nil {
				firstErr = cmp.Or(firstErr, p.syncTenantLimit(ctx, c, main, s, spec[s.Name]))
			}
		}
	}
	return firstErr
}

// limitsInSpec returns the values that the spec has for limits, by name.
func (p *reconciliation) limitsInSpec() map[string]string {
	values := map[string]string{}
	for name, value := range p.resource.Spec.Settings {
		if isLimit(name) {
			values[name] = strings.TrimSpace(string(value))
		}
		// Tools for YAML 1.1 rewrite off to false.
		if values[name] == "false" {
			values[name] = "off"
		}
	}
	return values
}

// valuesOf returns the value of the limit s that the keyspace of c has, and the operator's.
func (p *reconciliation) valuesOf(c *claim, s *settings.Setting) (current, operator string) {
	// A node does not list a setting that is newer than its release.
	current = cmp.Or(p.state.Keyspaces[c.Keyspace].Settings[s.Name], s.Default())
	if lowered := c.Lowered[s.Name]; slices.Contains(lowered.Tenant, current) {
		return current, lowered.Operator
	}
	return current, current
}

// syncTenantLimit handles the limit s of the keyspace of c. main is the claim of the resource's
// main keyspace, or nil. asked is the spec's value, or empty.
func (p *reconciliation) syncTenantLimit(ctx context.Context, c, main *claim, s *settings.Setting, asked string) error {
	if p.state.Keyspaces[c.Keyspace].Group != c.Group {
		return nil // the keyspace is gone, or another has its name
	}
	current, operator := p.valuesOf(c, s)
	// The tenant decides which shards it has. So unless the operator has given a shard a value, it
	// gets no more than the main keyspace.
	bound := operator
	if main != nil && operator == s.Default() {
		if _, ofMain := p.valuesOf(main, s); p.allowedBy(s, ofMain) < p.allowedBy(s, operator) {
			bound = ofMain
		}
	}
	wanted, refusal := p.chooseLimit(c, s, bound, asked)

	if wanted != current {
		// The note must be stored first, or the tenant's value would pass for the operator's.
		c.noteLimit(s.Name, operator, current, wanted)
		if err := p.saveRecord(ctx); err != nil {
			return err
		}
		if err := p.setLimit(ctx, c, s.Name, current, wanted); err != nil {
			return err
		}
	}
	c.noteLimit(s.Name, operator, wanted)
	return refusal
}

// chooseLimit returns the value that the keyspace of c is to have, also if it refuses asked.
//
// A value that allows as much as the operator's is not stored. Stored, it would stand against a
// later fall of the cluster's limit until the controller has seen that.
func (p *reconciliation) chooseLimit(c *claim, s *settings.Setting, operator, asked string) (string, error) {
	if asked == "" || asked == inheritFromCluster {
		return operator, nil
	}
	amount, isValid := s.Limit.Amount(asked)
	switch allowed := p.allowedBy(s, operator); {
	case !isValid:
		return operator, refuse(reasonInvalid, "%s %.40q: %s", s.Name, asked, s.Limit.Explain(asked))
	case p.state.Level < s.Level():
		return operator, refuse(reasonNotAllowed, "%s needs an upgrade that the operator has yet to finalize", s.Name)
	case amount > allowed:
		return operator, refuse(reasonNotAllowed,
			"%s is at most %s, and only the operator can raise it, with `flotilla keyspace set %s %[1]s %[4]s`",
			s.Name, s.Limit.Format(allowed), c.Keyspace, s.Limit.Format(amount))
	case amount == allowed:
		return operator, nil
	}
	return s.Limit.Format(amount), nil
}

// allowedBy returns the amount that the operator's value of s allows. "default" stands for the
// cluster's setting, or else for the flag of the nodes. If that is not known, it allows nothing.
func (p *reconciliation) allowedBy(s *settings.Setting, operator string) int64 {
	for _, value := range []string{operator, p.state.Settings[s.Name]} {
		if amount, isSet := s.Limit.Amount(value); isSet {
			return amount
		}
	}
	return p.state.NodeLimits[s.Name]
}

// setLimit changes a limit of the keyspace of c from one value to another. It reads the keyspace
// again first, so as not to overwrite what the operator has set since the reconcile began.
func (p *reconciliation) setLimit(ctx context.Context, c *claim, name, from, to string) error {
	if err := p.readState(ctx); err != nil {
		return err
	}
	if p.state.Keyspaces[c.Keyspace].Settings[name] != from {
		return fmt.Errorf("%s of keyspace %s has just been changed", name, c.Keyspace)
	}
	if err := p.observed.client.SetKeyspace(ctx, c.Keyspace, name, to); err != nil {
		return err
	}
	p.logWrite(ctx, keyspaceChanged, fmt.Sprintf("~ keyspace %s: %s %s -> %s", c.Keyspace, name, from, to))
	if p.resource != nil {
		p.event(corev1.EventTypeNormal, "Changed", "keyspace %s: %s is now %s", c.Keyspace, name, to)
	}
	return nil
}

// noteLimit notes the operator's value of a limit, and the values that the keyspace may have.
func (c *claim) noteLimit(name, operator string, values ...string) {
	values = slices.DeleteFunc(values, func(value string) bool { return value == operator })
	if len(values) == 0 {
		delete(c.Lowered, name)
		return
	}
	if c.Lowered == nil {
		c.Lowered = map[string]loweredLimit{}
	}
	c.Lowered[name] = loweredLimit{Operator: operator, Tenant: values}
}
