package backup

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/tenant/certauth"
	"flotilla/internal/tenant/retention"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// handback gives a restored keyspace its saved trust and settings, with the same requests as an operator would make. It is for a name
// that was free. A keyspace that replaces a live one keeps the terms of that one, which are newer.
type handback struct {
	connect.Connection
	name  string
	terms backup.Terms
	// given and withheld say what was done, and what was not and why.
	given, withheld []string
	// warnings say what the trust that was given back does to the clients of other keyspaces.
	warnings []string
	// shut is the reason why nobody more is let in, or nil.
	shut error
}

func (h *handback) ask(request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(h.BaseCtx, h.Timeout)
	defer cancel()
	return request(ctx)
}

func (h *handback) give(what string, request func(context.Context) error) error {
	err := h.ask(request)
	if err != nil {
		h.withheld = append(h.withheld, fmt.Sprintf("%s: %v", what, err))
	} else {
		h.given = append(h.given, what)
	}
	return err
}

// revoke repeats the saved revocations that can concern the keyspace and that the cluster lacks. It comes before the restore, so that
// no revoked certificate reaches the data in between.
func (h *handback) revoke() error {
	var present []catalog.Revocation
	if err := h.ask(func(ctx context.Context) (err error) { present, err = h.Revocations(ctx); return err }); err != nil {
		return err
	}
	for _, r := range h.terms.Revoked {
		known := slices.ContainsFunc(present, func(p catalog.Revocation) bool {
			return p.String() == r.String() && (r.Kind != catalog.RevokedKeyspace || p.At >= r.At)
		})
		if known || !h.concerns(r) || r.Until < uint64(time.Now().Unix()) {
			continue
		}
		what := "the revocation " + r.String()
		if r.Kind == catalog.RevokedKeyspace {
			what += ", which now covers all its certificates so far: issue new ones"
		}
		if err := h.give(what, func(ctx context.Context) error { return h.Revoke(ctx, r) }); err != nil {
			return exit.New(exit.Classify(err).Code, fmt.Errorf("repeat the revocation %s: %w", r, err), "nothing was restored; --data-only goes without revocations, trust and settings")
		}
	}
	for _, r := range slices.Concat(present, h.terms.Revoked) {
		if r.Kind == catalog.RevokedKeyspace && r.Name == h.name && r.At >= uint64(h.terms.Saved.Unix()) { // as by delete --revoke
			h.shut = errors.New("the keyspace's certificates were revoked since")
		}
	}
	return nil
}

// concerns reports whether a revoked certificate might open the keyspace. A serial does not say whose it is.
func (h *handback) concerns(r catalog.Revocation) bool {
	switch r.Kind {
	case catalog.RevokedKeyspace:
		return r.Name == h.name
	case catalog.RevokedForeign:
		return len(h.terms.Access.Authorities) > 0 && !certauth.IsRecord(r)
	}
	return r.Node == wire.NoNode
}

// finish gives the rest back once the keyspace is there: first what restricts or records access, and last what widens it.
func (h *handback) finish() {
	access, wishes := h.terms.Access, h.terms.Wishes
	if access.Suspended && h.give("its suspension", func(ctx context.Context) error { return h.SetKeyspaceSuspended(ctx, h.name, true) }) != nil {
		h.shut = errors.New("the keyspace should be suspended, and is not")
	}
	set := func(wanted bool, name, value string) {
		if wanted {
			_ = h.give(name+"="+value, func(ctx context.Context) error { return h.SetKeyspace(ctx, h.name, name, value) }) // it is in withheld
		}
	}
	set(wishes.AuditWrites, "audit-writes", "on")
	history, own := retention.Stored(wishes)
	set(own, "compaction", history.String())
	set(wishes.Replication > 0, "replication", fmt.Sprint(wishes.Replication))
	set(wishes.ReadReplicas > 0, "read-replicas", fmt.Sprint(wishes.ReadReplicas))
	set(len(wishes.LeaderZones) > 0, "leader-zones", strings.Join(wishes.LeaderZones, ","))
	for _, der := range access.Authorities {
		authority, err := x509.ParseCertificate([]byte(der))
		if err != nil {
			h.withheld = append(h.withheld, fmt.Sprintf("trust in the authority %.8x: %v", der.Fingerprint(), err))
			continue
		}
		h.widen(fmt.Sprintf("trust in the authority %.8x, %q", der.Fingerprint(), authority.Subject.String()),
			func(ctx context.Context) error { return h.trustAgain(ctx, authority) })
	}
	if access.Open {
		h.widen("access without a certificate", func(ctx context.Context) error { return h.SetKeyspaceOpen(ctx, h.name, true) })
	}
}

// trustAgain gives back the trust in a CA, unless that would bind a shared one. A cluster that does not know the CA does not know the
// other keyspaces either, so their clients would land in whichever is restored first.
func (h *handback) trustAgain(ctx context.Context, ca *x509.Certificate) error {
	plan, err := ops.PlanTrust.Call(ctx, h.Connection, ops.Trusting{Keyspace: h.name, Authority: ca.Raw})
	switch {
	case errors.Is(err, client.ErrUsage): // the nodes are older than 0.4, and have no bindings
	case err != nil:
		return err
	case !plan.Bound && slices.Contains(h.terms.Shared, catalog.Authority(ca.Raw)):
		return errors.New("other keyspaces shared it, and their clients would land in this one: restore them too, " +
			"then run 'flotilla keyspace trust' for each, first for the one whose clients name no keyspace")
	}
	if err := h.TrustAuthorities(ctx, h.name, ca); err != nil {
		return err
	}
	h.warnings = append(h.warnings, plan.Warnings...)
	return nil
}

func (h *handback) widen(what string, request func(context.Context) error) {
	if h.shut != nil {
		request = func(context.Context) error { return h.shut }
	}
	_ = h.give(what, request) // it is in withheld
}

func (h *handback) notes() (notes []string) {
	for _, what := range h.given {
		notes = append(notes, fmt.Sprintf("given back, as saved at %s: %s", h.terms.Saved.Format(time.RFC3339), what))
	}
	for _, what := range h.withheld {
		notes = append(notes, "not given back: "+what)
	}
	return append(notes, h.warnings...)
}

// prepare has a person agree if the restore replaces a keyspace. If it brings one back whose name is free, it begins the handback.
func (x *restoring) prepare(h *handback, what string) error {
	if !x.options.Replace {
		return x.announceNew(x.ReusedNames(x.sh, x.yes, x.as))
	}
	switch err := h.ask(func(ctx context.Context) error { _, err := x.KeyspaceSettings(ctx, x.name); return err }); {
	case err == nil && x.yes:
		x.sh.Warn(x.Effects(effectOfRestore(x.head), x.name))
		return nil
	case err == nil:
		l := shell.Loss{Question: fmt.Sprintf("Replace keyspace %s by %s?", x.name, what), Costs: x.ContentCosts("replaces", x.name)}
		l.Rights = x.Effects(effectOfRestore(x.head), x.name)
		if x.options.Renumber {
			l.Costs = append(l.Costs, "its revision may fall: restart all its clients, or their watches stay silent")
		}
		for _, k := range running(x.Connection) {
			if k.Name == x.name && k.State == protocol.GroupLeaderless {
				l.Costs = append(l.Costs, "it has no leader in reach: if its nodes run and are only cut off, stop them first, "+
					"or they acknowledge writes that the restored keyspace lacks")
			}
		}
		return x.sh.ConfirmLoss(x.BaseCtx, l)
	case !errors.Is(err, client.ErrNotFound):
		return err
	}
	if err := x.announceNew(nil); err != nil || x.terms == nil || x.dataOnly {
		return err
	}
	terms, err := x.terms()
	if backup.IsUnsound(err) { // the data is of use without them
		h.withheld = append(h.withheld, fmt.Sprintf("any trust, settings and revocations: %v", err))
		return nil
	} else if err != nil {
		return err
	}
	h.terms = terms
	if !x.yes {
		h.agree(x.sh)
	}
	return h.revoke()
}

// announceNew says who gets into a restored keyspace that replaces none.
func (x *restoring) announceNew(rights []string) error {
	if x.head != nil && x.head.Auth.Enabled {
		rights = append(rights, fmt.Sprintf("the saved passwords open keyspace %s, also those that were changed or removed since", x.as))
	}
	return x.sh.ConfirmRights(x.BaseCtx, "Restore it?", rights, x.yes)
}

// agree asks a person before anybody is let in again. The access may have been withdrawn after the catalog was saved.
func (h *handback) agree(sh *shell.Shell) {
	var who []string
	for _, der := range h.terms.Access.Authorities {
		who = append(who, fmt.Sprintf("the clients of the authority %.8x", der.Fingerprint()))
	}
	if h.terms.Access.Open {
		who = append(who, "callers without a certificate")
	}
	question := fmt.Sprintf("At %s, keyspace %s let in %s. Let them in again?", h.terms.Saved.Format(time.RFC3339), h.name, strings.Join(who, ", and "))
	if len(who) > 0 && sh.Confirm(h.BaseCtx, question) != nil {
		h.shut = errors.New("it was not confirmed, as by --yes; use 'flotilla keyspace trust' or 'open'")
	}
}
