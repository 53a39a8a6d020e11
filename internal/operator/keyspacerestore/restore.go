// Package keyspacerestore restores one keyspace from a backup or an archive. It runs in the client.
// The node that receives the data sees nothing else of the backup, so this package applies the
// rules that need more knowledge:
//
//   - The restored keyspace's revision is raised above the last one that the backup has for its
//     name, so that no client sees a revision twice.
//   - A keyspace that replaces a live one keeps the live keyspace's policy, which is newer. The
//     policy is the trusted CAs, the settings and the revoked certificates. The node keeps its
//     users too.
//   - The restore is refused if the name belongs to another tenant than the saved state, or is
//     reserved for one.
//   - A keyspace that is brought back under a free name gets its saved policy. Revocations are
//     applied before the data arrives, and the rest comes together with the name. Access is
//     widened only if the caller confirms, and its users must be its last ones.
//   - The restore acts on the keyspace, or the free name, for which it was confirmed.
//   - Any part of the policy that is not restored is recorded in the catalog, so that status
//     reports it. Package property says which parts each kind of restore carries over.
package keyspacerestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/property"
	"flotilla/server/backup"
)

// Cluster is the part of *client.Client that a restore uses.
type Cluster interface {
	ops.Sender
	preflight.Asker
	Survey(context.Context) (client.Status, error)
	KeyspaceSettings(ctx context.Context, name string) (map[string]string, error)
	Keyspaces(context.Context) ([]protocol.KeyspaceStatus, error)
	RestoreKeyspace(ctx context.Context, name string, r io.Reader, o client.RestoreOptions) (client.Imported, error)
	Revocations(context.Context) ([]catalog.Revocation, error)
	Revoke(context.Context, catalog.Revocation) error
	SetKeyspace(ctx context.Context, keyspace, name, value string) error
}

// Request describes one restore. Confirm, ConfirmAccess and Data must all be set.
type Request struct {
	// Name is the name that the restored keyspace gets.
	Name    string
	Options client.RestoreOptions
	// Source supplies what the backup knows besides the keys: the saved policy, and the amount by
	// which to raise the revision (the bump). Its function for either is nil if the source does
	// not know.
	Source Source
	// Past is nil if the saved state is the last of its keyspace, or is a snapshot of etcd, whose
	// users only the node can read.
	Past *Past
	// DataOnly leaves out the saved trust, settings and revocations.
	DataOnly bool
	// OtherTenant allows a restore that would fail with an *OtherTenantError. It implies
	// Options.SavedUsers.
	OtherTenant bool
	// Timeout bounds each request to the cluster, except the transfer of the data.
	Timeout time.Duration

	// Confirm is called before anything is changed. If it returns an error, the restore ends.
	// replaces says that a live keyspace has the name.
	Confirm func(replaces bool) error
	// ConfirmAccess is called with the saved policy if that gives anybody access, because the
	// access may have been withdrawn since it was saved. If it returns an error, the restore goes
	// on without granting that access, and reports the error as the reason.
	ConfirmAccess func(backup.Terms) error
	// Data returns the keyspace's saved data. It is called after the confirmations.
	Data func() io.Reader
}

// Result says what a restore has done.
type Result struct {
	Imported client.Imported
	// Applied lists the saved trust, settings and revocations that the restore has applied.
	// Withheld lists the others, each with the reason.
	Applied, Withheld []string
	// Notes has Applied and Withheld as sentences for the operator. It also says how the restored
	// CAs affect the clients of other keyspaces.
	Notes []string
}

// Keyspace restores a keyspace. The result is valid after an error too, because revocations may
// have been applied by then. An applier handles the saved policy, in these steps:
//  1. prepare gets the confirmations, and repeats the saved revocations.
//  2. recordAllMissing records in the catalog that the rest of the policy is missing, so that
//     status reports it if the restore is interrupted.
//  3. The data is sent, with the policy (completeOptions).
//  4. applyPolicy finds out which parts the keyspace has not got.
//
// If the cluster refuses the data, removeRecords removes the records of step 2. They stay if the
// outcome is unknown, since the keyspace may exist then.
func Keyspace(ctx context.Context, c Cluster, q Request) (r Result, err error) {
	a := &applier{cluster: c, name: q.Name, timeout: q.Timeout}
	q.Source.policy = readOnce(q.Source.policy)
	if q.Options.Replace && !q.Options.Renumber && q.Source.bump != nil {
		// The bump is added to the restored revision, to lift it above all that the name has had. A
		// restore with Renumber lowers the revisions on purpose, and gets none.
		bump, err := q.Source.bump(ctx, a.liveRevision(ctx))
		if err != nil {
			return r, err
		}
		q.Options.Bump = max(q.Options.Bump, bump)
	}

	err = a.prepare(ctx, &q)
	if err == nil {
		a.recordAllMissing(ctx)
		a.completeOptions(ctx, &q.Options)
		r.Imported, err = a.send(ctx, q.Data(), q.Options)
	}
	if err == nil {
		a.applyPolicy(ctx)
	} else if !errors.Is(err, client.ErrOutcomeUnknown) {
		a.removeRecords(ctx)
	}
	r.Applied, r.Withheld, r.Notes = a.applied, a.withheld, a.notes()
	return r, err
}

// liveRevision returns the revision of the keyspace that has the name now. It is 0 if there is none
// or the cluster does not say.
func (a *applier) liveRevision(ctx context.Context) int64 {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	// Ignore an error. With 0, which stands for an unknown revision, the bump can only be larger
	// than needed.
	st, _ := a.cluster.Survey(selection.With(ctx, selection.Names(a.name)))
	for _, k := range st.Keyspaces {
		if k.Name == a.name {
			return k.Revision
		}
	}
	return 0
}

// prepare gets the confirmations, and decides what happens to the saved policy:
//   - Without Options.Replace, the result is a copy, which does not get the policy.
//   - With Replace and a live keyspace of that name, the live policy stays.
//   - With Replace and a free name, the keyspace is brought back. Unless DataOnly is set, prepare
//     loads the saved policy and applies its revocations.
func (a *applier) prepare(ctx context.Context, q *Request) error {
	if q.Options.Replace {
		if err := a.lookUp(ctx, q.Options); err != nil {
			return err
		}
	}
	if !a.isTaken {
		if err := a.checkFreeName(ctx, q); err != nil {
			return err
		}
	}
	// The requests above have waited for a cluster that was about to raise its level.
	if err := a.readLevel(ctx); err != nil {
		return err
	}
	if a.isTaken {
		return a.confirmReplacement(ctx, q)
	}
	if err := a.checkLastUsers(ctx, q); err != nil {
		return err
	}
	if !q.Options.Replace || q.DataOnly {
		return a.prepareCopy(ctx, q)
	}

	if err := q.Confirm(false); err != nil || q.Source.policy == nil {
		return err
	}
	policy, err := q.Source.policy(ctx)
	if backup.IsUnsound(err) { // The policy is damaged or missing. Restore the data anyway.
		a.unreadable = true
		a.withheld = append(a.withheld, fmt.Sprintf("any trust, settings and revocations: %v", err))
		return nil
	} else if err != nil {
		return err
	}

	a.policy = policy
	// If the policy would let anybody in, ask the caller. An error in a.denied makes
	// policyForSwap leave those parts out.
	if len(a.accessDifference().That(certauth.Widens)) > 0 {
		a.denied = q.ConfirmAccess(policy)
	}
	return a.repeatRevocations(ctx)
}

// confirmReplacement gets the confirmation to replace a live keyspace. It refuses before the
// question if the keyspace lacks its quorum only because replicas are cut off. The client checks
// that again before it sends the data. A recovery has checked it for all its keyspaces.
func (a *applier) confirmReplacement(ctx context.Context, q *Request) error {
	if !q.Options.Recover {
		if err := preflight.Check(ctx, a.cluster, preflight.Replacement(a.name), a.name); err != nil {
			return err
		}
		if err := a.checkLiveTenant(ctx, q); err != nil {
			return err
		}
	}
	return q.Confirm(true)
}

// prepareCopy is prepare for a keyspace that does not get the saved policy. It reads the policy
// only to say what is left out.
func (a *applier) prepareCopy(ctx context.Context, q *Request) error {
	if err := q.Confirm(false); err != nil || q.Source.policy == nil {
		return err
	}
	if policy, err := q.Source.policy(ctx); err != nil {
		a.warnings = append(a.warnings, "not carried over from the original: any "+property.Terms)
	} else {
		a.warnings = append(a.warnings, carry.TenantNotes(property.Copy, groupOf(policy))...)
	}
	return nil
}
