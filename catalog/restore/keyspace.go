package restore

import (
	"errors"
	"io"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/property"
	"flotilla/internal/recovery/carry"
	"flotilla/internal/recovery/revisions"
	"flotilla/mvcc/state"
)

// bump returns by how much the revision of a keyspace is raised. history is what else is known of
// its name.
func (m *builder) bump(revision int64, history []revisions.Seen) int64 {
	by := m.cfg.BumpRevision
	if !m.cfg.BumpTime.IsZero() {
		by = max(by, revisions.Above(history, revision, m.cfg.BumpTime)-revision)
	}
	m.revision = max(m.revision, revision+by)
	return by
}

// copyKeyspace copies a state with the head that it has in a restored cluster. Unless it follows a
// source, its revision rises by what bumpOf returns for it.
func copyKeyspace(to io.Writer, from io.Reader, bumpOf func(revision int64) int64) error {
	saved, from, err := carry.Peek(from)
	if err != nil && !errors.Is(err, state.ErrInvalid) {
		return err
	}

	bump := bumpOf(saved.Revision)
	if bump == 0 && saved.Link == "" {
		_, err := io.Copy(to, from)
		return err
	}

	return state.Copy(to, from, func(h *state.Head) error {
		_, err := carry.Head(property.WholeCluster, h, nil, func(h *state.Head) error {
			if bump == 0 {
				return nil
			}
			return h.Bump(bump)
		})
		return err
	})
}

// noteKeyspace records what the restore does to the head of the keyspace g, and returns a reader of
// its whole state. Every node calls it for every keyspace, because all must begin with the same
// catalog.
func (m *builder) noteKeyspace(g *catalog.Group, from io.Reader) (io.Reader, error) {
	head, from, err := carry.Peek(from)
	if errors.Is(err, state.ErrInvalid) { // the replica will report it
		return from, nil
	} else if err != nil {
		return nil, err
	}

	carried, err := carry.Head(property.WholeCluster, &head, nil, func(*state.Head) error {
		return nil
	})
	if carried.Follows {
		m.plan.Standbys++
	}
	if err != nil || g.Until != 0 { // a keyspace that is set aside is no tenant
		return from, err
	}
	if carried.LostSource != "" {
		m.plan.Missing = append(m.plan.Missing, catalog.Missing{
			Keyspace: g.Name,
			Name:     property.Link,
			Value:    carried.LostSource,
		})
	}

	if m.keyspaceNotes == nil {
		m.keyspaceNotes = map[string][]string{}
	}
	for _, note := range carried.Notes {
		m.keyspaceNotes[note] = append(m.keyspaceNotes[note], g.Name)
	}
	return from, nil
}

// notes returns what the restore announces. Keyspaces with the same note share a sentence.
func (m *builder) notes() []string {
	notes := carry.ClusterNotes(property.WholeCluster, m.plan.Old)
	for _, note := range slices.Sorted(maps.Keys(m.keyspaceNotes)) {
		notes = append(notes, carry.Keyspaces(m.keyspaceNotes[note])+": "+note)
	}
	return notes
}
