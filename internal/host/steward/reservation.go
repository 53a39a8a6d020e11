package steward

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// This file decides who may have a name that no keyspace has (catalog/DESIGN.md#reserved-names).
// Every way of giving a name goes through admitName. Group 0 checks the reservation again when it
// applies the command.

// ErrNameReserved means that a name is free, but that a new tenant gets it only after
// Admin.ReuseKeyspaceName. It is the Cause of a wire.Error with CodeUnsafe.
var ErrNameReserved = wire.NewVerdict("the name is reserved")

// newTenant is the provenance of a keyspace that is empty, or comes from a file of etcd.
var newTenant catalog.Provenance

// Reused says what Reuse has done.
type Reused struct {
	// IsUnknown says that the cluster had no trace of the name, and has revoked nothing.
	IsUnknown bool
}

// ReuseKeyspaceName is Reuse without its result.
func (a *Admin) ReuseKeyspaceName(ctx context.Context, name string, o protocol.ReuseOptions) error {
	_, err := a.Reuse(ctx, name, o)
	return err
}

// Reuse lets the next keyspace have a name that is reserved, whoever its tenant is.
func (a *Admin) Reuse(ctx context.Context, name string, o protocol.ReuseOptions) (reused Reused, _ error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return reused, badRequest("%v", err)
	}
	if err := a.CheckCanChangeKeyspaces(ctx); err != nil {
		return reused, err
	}
	v, err := a.viewToPlanFrom(ctx)
	if err != nil {
		return reused, err
	}
	if owner, isTaken := v.NameOwner(name); isTaken {
		return reused, nameTaken(name, owner)
	}

	// A name without a trace may be mistyped, and have certificates that were issued in advance. If
	// the table has dropped it, group 0 keeps its former tenant out of the next keyspace.
	reused.IsUnknown = !certauth.HasTrace(v, name) && !v.MayHaveLostTraces()
	switch {
	case o.KeepCertificates:
	case !reused.IsUnknown:
		if err := CheckRoomToRevokeName(v, name); err != nil {
			return reused, err
		}
		if err := a.revokeForGood(ctx, name); err != nil {
			return reused, err
		}
	case a.hostOfKeyspace(name) == "":
		return reused, nil // There is nothing to lift.
	}
	return reused, a.lift(ctx, v, name, o)
}

// lift ends the reservation of name, in the form that the upgrade level of v has for that.
func (a *Admin) lift(ctx context.Context, v *catalog.View, name string, o protocol.ReuseOptions) error {
	change := catalog.ReuseName{Name: name, Remember: true}
	switch {
	case v.Level() >= level.Version11:
		change.Keeps, change.At = o.KeepCertificates, time.Now().UnixMilli()
	case o.KeepCertificates:
		// At level 10 a record means another tenant, so the name gets one only if it would still be
		// refused. It stays among the deleted names.
		change.Remember = certauth.IsFormerAtSource(v, name) || a.hostOfKeyspace(name) != ""
	}
	r, err := a.s.propose(ctx, change)
	if err == nil && r.Outcome == catalog.RefusedName {
		return nameTaken(name, wire.GroupID(r.Value))
	}
	return err
}

// CheckName returns the error with which a keyspace of this provenance would be refused the name,
// by this node's catalog. It returns nil if a keyspace has the name. It is exported for flotilla's
// own packages.
func (a *Admin) CheckName(name string, p catalog.Provenance) error {
	v := a.s.cfg.Meta.View()
	if _, isTaken := v.NameOwner(name); isTaken {
		return nil
	}
	return a.admitName(v, name, p)
}

// admitName returns an error unless a keyspace of this provenance may get name, which is free in v.
func (a *Admin) admitName(v *catalog.View, name string, p catalog.Provenance) error {
	r := v.Reservation(name)
	if !v.Admits(r, a.s.withPolicyOfNames(p)) {
		return nameReserved(name)
	}

	// The source has checked a follower's name.
	if r.State == catalog.NameHeld && certauth.IsFormerAtSource(v, name) && !p.Follows && !p.OtherTenant {
		return nameReserved(name)
	}

	// These keyspaces are for a tenant that has its clients already, or are needed in a disaster.
	isStandbyCopy := p.Follows && v.Standby().Covers(name)
	if r.State != catalog.NameHeld || p.Restores || isStandbyCopy {
		return nil
	}
	if host := a.hostOfKeyspace(name); host != "" {
		return &wire.Error{Code: wire.CodeUnsafe, Cause: ErrNameReserved, Detail: fmt.Sprintf(
			"a keyspace called %s would take the clients that dial %s: choose another name, or, "+
				"if that host is meant for it, first run %s", name, host, certauth.ReuseAdvice(name))}
	}
	return nil
}

// admitNameAgain repeats the check of the reservation just before name is given. It returns
// notes for the operator.
func (a *Admin) admitNameAgain(ctx context.Context, name string, p catalog.Provenance) (notes []string, _ error) {
	v := a.s.cfg.Meta.View()
	if _, isTaken := v.NameOwner(name); isTaken {
		return nil, nil
	}
	r := v.Reservation(name)
	if !v.Admits(r, a.s.withPolicyOfNames(p)) {
		return nil, nameReserved(name)
	}
	if r.State == catalog.NameLifted || certauth.WasLifted(v, name) {
		return a.keepNextTenantOut(ctx, v, name, p)
	}
	return nil, nil
}

// keepNextTenantOut revokes a lifted name again if its last tenant's data returns under it. The
// certificates that were issued since the reuse may be for another tenant.
func (a *Admin) keepNextTenantOut(ctx context.Context, v *catalog.View, name string, p catalog.Provenance) (notes []string, _ error) {
	last := v.Reservation(name)
	last.State = catalog.NameReserved
	// HadTenant means that no revocation has followed the deletion.
	_, wasRevoked := v.FindRevocation(catalog.RevokedKeyspace, name)
	wasRevoked = wasRevoked && !v.HadTenant(name)
	hasItsData := v.Returns(last, p) || slices.Contains(p.CopyOf, last.Lineage)
	if !wasRevoked || !hasItsData || p.OtherTenant {
		return nil, nil
	}
	note := "the name " + name + " was freed for another tenant, so all its certificates are revoked: issue new ones"
	return []string{note}, a.revokeForGood(ctx, name)
}

func nameReserved(name string) error {
	return &wire.Error{Code: wire.CodeUnsafe, Cause: ErrNameReserved, Detail: fmt.Sprintf(
		"the name %s is reserved for its last tenant, whose certificates would open the new keyspace: "+
			"choose another name, or first run %s", name, certauth.ReuseAdvice(name))}
}

// withPolicyOfNames returns p as it counts at this node. A cluster for development has one user,
// who need not be kept from its own earlier keyspaces.
func (s *Steward) withPolicyOfNames(p catalog.Provenance) catalog.Provenance {
	if s.cfg.Keyspaces != nil && s.cfg.Keyspaces.ReusesNames() {
		p.OtherTenant = true
	}
	return p
}

// hostOfKeyspace returns a host name of the cluster that selects the keyspace of this name, or ""
// if there is none.
func (a *Admin) hostOfKeyspace(name string) string {
	if name == "default" {
		return "" // It has the clients that name no keyspace in any case.
	}
	hosts := a.s.cfg.TLS.Current().Certificate.Leaf.DNSNames
	if a.s.cfg.Keyspaces != nil {
		hosts = slices.Concat(hosts, a.s.cfg.Keyspaces.Hosts())
	}
	for _, host := range hosts {
		// A host selects the keyspace that its first label names: shop.example.com selects shop.
		// There are two exceptions, which select no keyspace. One is localhost. The other is a host
		// such as etcd.example.com, if the certificate also lists *.etcd.example.com.
		label, _, _ := strings.Cut(host, ".")
		if strings.EqualFold(label, name) && host != "localhost" && !slices.Contains(hosts, "*."+host) {
			return host
		}
	}
	return ""
}
