package helm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/internal/admin/declared"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
)

func (r *Release) keyspace(name string) certificate {
	return r.client("keyspace-"+name, pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name})
}

func (r *Release) keyspaceCertificates() (list []certificate) {
	for _, name := range r.Keyspaces {
		list = append(list, r.keyspace(name))
	}
	return list
}

// noteKeyspaces adds the names that l lacks. A name that has a Secret already counts as used,
// because it is from a roster that was lost or written by version 0.4. So a new name gets its
// Secret only after l is stored.
func (r *Release) noteKeyspaces(ctx context.Context, l *roster) error {
	for _, name := range r.Keyspaces {
		if _, noted := l.Keyspaces[name]; noted {
			continue
		}
		_, err := r.readSecret(ctx, r.keyspace(name).secret)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		if l.Keyspaces == nil {
			l.Keyspaces = map[string]bool{}
		}
		l.Keyspaces[name] = err == nil && !l.Founding
	}
	return nil
}

// provideKeyspaces creates the keyspaces that are new. It then refuses if a Secret does not open
// its keyspace, because that is lost or suspended. A client would take an empty keyspace in the
// place of a lost one for the truth.
func (r *Release) provideKeyspaces(ctx context.Context, nodes Nodes, l *roster) error {
	if len(r.Keyspaces) == 0 {
		return nil
	}
	state, err := declared.Read(ctx, nodes, r.Keyspaces...)
	if err != nil {
		return err
	}

	var existing, missing, faults []string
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
		case l.Keyspaces[name]:
			faults = append(faults, fmt.Sprintf("keyspace %s was in use and no longer exists: bring it back with "+
				"`flotilla keyspace restore %[1]s`, or start it without data with `flotilla keyspace create %[1]s`",
				name))
		default:
			missing = append(missing, name)
		}
	}

	err = r.createKeyspaces(ctx, nodes, missing)
	if past, ok := errors.AsType[*declared.HadDataError](err); ok {
		faults = append(faults, past.Error())
		missing = slices.DeleteFunc(missing, func(name string) bool {
			return slices.ContainsFunc(past.Keyspaces, func(k ops.PastKeyspace) bool {
				return k.Name == name
			})
		})
		err = r.createKeyspaces(ctx, nodes, missing)
	}
	if errors.Is(err, declared.ErrInvalid) {
		faults, missing = append(faults, err.Error()), nil
	} else if err != nil {
		return err
	}

	if err := r.recordKeyspaces(ctx, append(existing, missing...)); err != nil || len(faults) == 0 {
		return err
	}
	return &RefusalError{
		strings.Join(faults, "\n"),
		"do that by 'kubectl exec', or take the name off the value 'keyspaces'; then run helm upgrade",
	}
}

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

// recordKeyspaces notes that these keyspaces exist. It reads the roster again, because the job may
// have waited through a later upgrade.
func (r *Release) recordKeyspaces(ctx context.Context, names []string) error {
	l, err := r.existingRoster(ctx)
	if err != nil || !slices.ContainsFunc(names, func(name string) bool { return !l.Keyspaces[name] }) {
		return err
	}
	used := map[string]bool{}
	maps.Copy(used, l.Keyspaces)
	for _, name := range names {
		used[name] = true
	}
	l.Keyspaces = used
	return r.writeRoster(ctx, l)
}
