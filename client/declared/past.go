package declared

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/internal/admin/tenant/certauth"
)

// listingStallTimeout is how long a search of the backup is awaited while its count does not rise.
const listingStallTimeout = time.Minute

// HadDataError means that a plan would create empty keyspaces under the names of earlier keyspaces
// that had data. Nothing has been changed.
type HadDataError struct{ Keyspaces []ops.PastKeyspace }

// Error returns a line for each keyspace. The line offers two ways to go on: to restore the
// keyspace, or to create it empty on purpose.
func (e *HadDataError) Error() string {
	var lines mistakes
	for _, k := range e.Keyspaces {
		line := fmt.Sprintf("%v, or start it without data with %s, and then `flotilla keyspace create %s`",
			k, certauth.ReuseAdvice(k.Name), k.Name)
		if k.Deleted {
			line += "; restore it only if the file is for the same tenant, whose clients then read the old keys"
		}
		lines = append(lines, line)
	}
	return lines.Error()
}

// ReservedError means that a plan would create keyspaces under names that are reserved. Nothing has
// been changed.
type ReservedError struct {
	Names   []string
	reasons mistakes
}

func (e *ReservedError) add(name, reason string) {
	e.Names, e.reasons = append(e.Names, name), append(e.reasons, reason)
}

// Error returns a line for each name, with the way out.
func (e *ReservedError) Error() string { return e.reasons.Error() }

// Past reports which of the given unused names once belonged to a keyspace with data, as far as the
// catalog and the backup know. The result's field Unread says why the backup could not be searched,
// and is empty otherwise.
func Past(ctx context.Context, c ops.Sender, names ...string) (all ops.Pasts, _ error) {
	for page := range slices.Chunk(names, ops.MaxPastNames) {
		// Passing Unread on keeps the node from waiting again for a backup that it could not read.
		pasts, err := askForPast(ctx, c, ops.PastRequest{Keyspaces: page, Unread: all.Unread})
		if err != nil {
			return all, err
		}
		all.Keyspaces = append(all.Keyspaces, pasts.Keyspaces...)
		if pasts.Unread != "" {
			all.Unread = pasts.Unread
		}
	}
	return all, nil
}

// askForPast sends q, and repeats it for as long as the node's listing of the backup progresses. If
// ctx has a deadline, it asks only once, so that the caller has time left for its own work.
func askForPast(ctx context.Context, c ops.Sender, q ops.PastRequest) (pasts ops.Pasts, _ error) {
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		return ops.ShowPast.Call(ctx, c, q)
	}
	err := saved.WhileListing(ctx, listingStallTimeout, func() (_ uint64, err error) {
		pasts, err = ops.ShowPast.Call(ctx, c, q)
		return pasts.Listed, err
	})
	return pasts, err
}

// CheckPast guards against a loss of data that would go unnoticed. The plan p lists the changes
// that make the cluster match the description f, and creates each declared keyspace that does not
// exist. If the keyspace was deleted or lost, applying the same file again would silently put an
// empty keyspace in its place.
//
// So CheckPast returns a *HadDataError if the plan creates a keyspace under the name of one that
// had data. There are three exceptions:
//   - The keyspace's entry in f has AllowEmpty, or its name was freed for another tenant.
//   - f stands for a Keyspace resource of Kubernetes, and the earlier keyspace was deleted while no
//     resource used it.
//   - f is no real file, but was built by a single command (any origin but fromFile).
//
// In these cases CheckPast adds a warning to p.Costs. It returns the earlier keyspaces, and also
// stores them in p.Replaced. It sends no request if the plan creates no keyspace.
//
// A file that passes this check, but has a name that is reserved, gets a *ReservedError.
func (p *Plan) CheckPast(ctx context.Context, c ops.Sender, f File) ([]ops.PastKeyspace, error) {
	var created []string
	allowed := map[string]bool{}
	for _, k := range f.Keyspaces {
		if _, exists := p.State.Keyspaces[k.Name]; !exists {
			created = append(created, k.Name)
			allowed[k.Name] = k.AllowEmpty || slices.Contains(p.State.Lifted, k.Name)
		}
	}

	pasts, err := Past(ctx, c, created...)
	if err != nil {
		return nil, err
	}

	var refused []ops.PastKeyspace
	for _, k := range pasts.Keyspaces {
		// givenUp is the second exception: the keyspace was deleted while no resource used it.
		givenUp := f.FromResource && k.Deleted && !k.InUse
		if !allowed[k.Name] && !givenUp && f.origin == fromFile {
			refused = append(refused, k)
		}
		p.Costs = append(p.Costs, fmt.Sprintf("%s: it starts empty, although %s", subject(k.Name), k.Warning()))
	}
	if len(refused) > 0 {
		return nil, &HadDataError{refused}
	}
	if len(p.reserved.Names) > 0 && f.origin == fromFile {
		return nil, &p.reserved
	}

	// Unread says why the backup could not be searched. That matters only for a file, since a
	// single command would not be refused anyway.
	p.Replaced = pasts.Keyspaces
	if pasts.Unread != "" && f.origin == fromFile {
		p.Notices = append(
			p.Notices,
			"cluster: the backup was not searched for earlier keyspaces with the new names: "+pasts.Unread,
		)
	}
	return pasts.Keyspaces, nil
}
