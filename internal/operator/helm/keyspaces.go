package helm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/quictransport/pki"
)

// This file provides the keyspaces that the Helm chart's value "keyspaces" lists. A Release is one
// installation of the chart, and r.Keyspaces is that list.
//
// The chart's jobs, which run at each install and upgrade, create each listed keyspace once. They
// also make a Secret with a certificate for its clients. They never create a keyspace a second
// time, because its clients would take the empty keyspace for their data.
//
// So the jobs must remember which keyspaces have existed. They keep that in the roster, a ConfigMap
// that outlives them. roster.Keyspaces maps each listed name to false while the keyspace is new,
// and to true once it has existed. noteKeyspaces adds the names, and provideKeyspaces creates the
// keyspaces and sets their names to true.

// keyspaceCert describes the client certificate for the named keyspace.
func (r *Release) keyspaceCert(name string) certificate {
	return r.clientCert("keyspace-"+name, pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name})
}

func (r *Release) keyspaceCertificates() (certs []certificate) {
	for _, name := range r.Keyspaces {
		certs = append(certs, r.keyspaceCert(name))
	}
	return certs
}

// noteKeyspaces adds to the roster the listed keyspaces that it does not know yet.
//
// If such a name has a Secret already, its keyspace counts as having existed: the Secret was made
// under a roster that was lost, or by version 0.4. So the caller must store the roster before it
// creates the Secret of a new name. Otherwise a job that fails between the two and is repeated
// would find a Secret without an entry in the roster, and would report the new keyspace as lost.
func (r *Release) noteKeyspaces(ctx context.Context, current *roster) error {
	for _, name := range r.Keyspaces {
		if _, noted := current.Keyspaces[name]; noted {
			continue
		}
		_, err := r.readSecret(ctx, r.keyspaceCert(name).secret)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		if current.Keyspaces == nil {
			current.Keyspaces = map[string]bool{}
		}
		hasSecret := err == nil
		// A cluster that is still being bootstrapped (Founding) cannot have had the keyspace.
		current.Keyspaces[name] = hasSecret && !current.Founding
	}
	return nil
}

// provideKeyspaces creates the listed keyspaces that are new, and records in the roster which ones
// exist. If the clients of a listed keyspace cannot use it, because it is lost or suspended,
// provideKeyspaces then returns a *RefusalError, which tells the operator what to do.
func (r *Release) provideKeyspaces(ctx context.Context, nodes Nodes, current *roster) error {
	if len(r.Keyspaces) == 0 {
		return nil
	}
	state, err := declared.Read(ctx, nodes, r.Keyspaces...)
	if err != nil {
		return err
	}

	existing, toCreate, faults := r.sortKeyspaces(state, current)

	// The cluster may remember that a keyspace of some name had data, although the roster does not.
	// createKeyspaces then creates nothing, and returns a HadDataError. Report those names, and try
	// again without them.
	err = r.createKeyspaces(ctx, nodes, toCreate)
	if past, ok := errors.AsType[*declared.HadDataError](err); ok {
		faults = append(faults, past.Error())
		toCreate = slices.DeleteFunc(toCreate, func(name string) bool {
			return slices.ContainsFunc(past.Keyspaces, func(k ops.PastKeyspace) bool {
				return k.Name == name
			})
		})
		err = r.createKeyspaces(ctx, nodes, toCreate)
	}
	if reserved, ok := errors.AsType[*declared.ReservedError](err); ok {
		faults = append(faults, reserved.Error())
		toCreate = slices.DeleteFunc(toCreate, func(name string) bool { return slices.Contains(reserved.Names, name) })
		err = r.createKeyspaces(ctx, nodes, toCreate)
	}
	if errors.Is(err, declared.ErrInvalid) {
		faults = append(faults, err.Error())
		toCreate = nil // none was created
	} else if err != nil {
		return err
	}

	if err := r.recordKeyspaces(ctx, append(existing, toCreate...)); err != nil {
		return err
	}
	if len(faults) == 0 {
		return nil
	}
	return &RefusalError{
		strings.Join(faults, "\n"),
		"do that by 'kubectl exec', or take the name off the value 'keyspaces'; then run helm upgrade",
	}
}

// sortKeyspaces divides the listed keyspaces into those that exist and those to create. faults has
// a sentence for the operator about each that is suspended or lost.
func (r *Release) sortKeyspaces(state *declared.State, current *roster) (existing, toCreate, faults []string) {
	for _, name := range r.Keyspaces {
		switch actual, exists := state.Keyspaces[name]; {
		case exists:
			existing = append(existing, name)
			if actual.Suspended {
				faults = append(faults, fmt.Sprintf(
					"keyspace %s is suspended: let its clients in with `flotilla keyspace resume %[1]s`",
					name,
				))
			}
		case current.Keyspaces[name]:
			// The roster says that the keyspace has existed.
			faults = append(faults, fmt.Sprintf("keyspace %s was in use and no longer exists: bring it back with "+
				"`flotilla keyspace restore %[1]s`, or start it without data with %[2]s, "+
				"and then `flotilla keyspace create %[1]s`",
				name, certauth.ReuseAdvice(name)))
		default:
			toCreate = append(toCreate, name)
		}
	}
	return existing, toCreate, faults
}

// createKeyspaces creates the named keyspaces with default settings, in the same way as "flotilla
// apply" does: it declares them, has a plan prepared, and applies the plan.
func (r *Release) createKeyspaces(ctx context.Context, nodes Nodes, names []string) error {
	if len(names) == 0 {
		return nil
	}
	var file declared.File
	for _, name := range names {
		file.Keyspaces = append(file.Keyspaces, declared.Keyspace{Name: name})
	}

	plan, err := declared.Prepare(ctx, nodes, file)
	if err != nil {
		return err
	}

	for _, warning := range plan.Warnings() {
		r.Log.Warn(warning)
	}
	return plan.Apply(ctx, nodes, declared.Options{
		Done: func(c declared.Change) { r.Log.Info("made a keyspace", "name", c.Keyspace) },
	})
}

// recordKeyspaces notes in the roster that these keyspaces exist. It reads the roster again,
// because a later upgrade may have changed it while this job waited.
func (r *Release) recordKeyspaces(ctx context.Context, names []string) error {
	current, err := r.existingRoster(ctx)
	if err != nil {
		return err
	}
	unrecorded := func(name string) bool { return !current.Keyspaces[name] }
	if !slices.ContainsFunc(names, unrecorded) {
		return nil
	}
	used := map[string]bool{}
	maps.Copy(used, current.Keyspaces)
	for _, name := range names {
		used[name] = true
	}
	current.Keyspaces = used
	return r.writeRoster(ctx, current)
}
