package restore

import (
	"errors"
	"io"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
)

// revisionBump returns by how much the revision of a restored keyspace is raised. revision is the
// keyspace's saved revision. The builder b makes the data of a new cluster from an archive of a
// lost one.
//
// The lost cluster may have gone on after the state was saved, so its clients may have seen later
// revisions. If the restored keyspace used those numbers again for other changes, clients would
// keep wrong data in their caches. So the revision jumps to one that is derived from b.bumpTime.
// That is also above all of history, the other revisions that are known for the keyspace's name.
//
// revisionBump also records the highest resulting revision in b.highestRevision.
func (b *builder) revisionBump(revision int64, history []revisions.Seen) int64 {
	raised := revisions.Above(history, revision, b.bumpTime)
	b.highestRevision = max(b.highestRevision, raised)
	return raised - revision
}

// copyKeyspace copies the saved state of a keyspace, and rewrites its head for the restored
// cluster. The head is the first part of a state, and has the revision. If the keyspace follows a
// source, the head also has the link, which names that source.
//
// The revision rises by what bumpOf returns. The exception is a keyspace that goes on following its
// source, because it must keep the source's revisions. at is the cluster's upgrade level.
func copyKeyspace(to io.Writer, from io.Reader, at level.Level, bumpOf func(revision int64) int64) error {
	// Peek reads the head, and returns a reader that begins at the start again. An invalid head is
	// no error here: the replica will report it when it loads the state.
	saved, from, err := carry.Peek(from)
	if err != nil && !errors.Is(err, state.ErrInvalid) {
		return err
	}

	if err != nil {
		_, err := io.Copy(to, from)
		return err
	}

	bump := bumpOf(saved.Revision)
	// carry.Head edits the head by the rules for restoring a whole cluster. It calls the inner
	// function to raise the revision, unless the keyspace goes on following its source.
	return state.Copy(to, from, func(h *state.Head) error {
		_, err := carry.Head(property.WholeCluster, h, nil, func(h *state.Head) error {
			return h.Bump(bump)
		})
		if err != nil || !marksInheritedLinks(at) {
			return err
		}
		return carry.MarkInherited(h)
	})
}

// noteKeyspace reads the head of the saved keyspace g, and records what the restore will do to the
// keyspace. b.plan counts the keyspaces that go on following (Standbys), and lists the links that
// are lost (Missing). b.keyspaceNotes collects remarks for the operator. noteKeyspace returns a
// reader of the whole state, head included.
//
// The plan goes into the new catalog, and all nodes must begin with the same catalog. So every node
// calls noteKeyspace for every keyspace, even for those of which it gets no replica.
func (b *builder) noteKeyspace(g *catalog.Group, from io.Reader) (io.Reader, error) {
	head, from, err := carry.Peek(from)
	if errors.Is(err, state.ErrInvalid) { // the replica will report the invalid state
		return from, nil
	} else if err != nil {
		return nil, err
	}

	// Apply the rules for restoring a whole cluster to this copy of the head, only to learn what
	// they do. Follows says that the keyspace goes on following its source. LostSource is set if
	// the keyspace loses its link to a source.
	carried, err := carry.Head(property.WholeCluster, &head, nil, func(*state.Head) error {
		return nil
	})
	if carried.Follows {
		b.plan.Standbys++
	}
	// A keyspace that is set aside has a temporary name and no clients, so it needs no notes.
	if err != nil || g.Stage().IsSetAside() {
		return from, err
	}
	if carried.LostSource != "" {
		b.plan.Missing = append(b.plan.Missing, catalog.Missing{
			Keyspace: g.Name,
			Name:     property.Link,
			Value:    carried.LostSource,
		})
	}

	if b.keyspaceNotes == nil {
		b.keyspaceNotes = map[string][]string{}
	}
	for _, note := range carried.Notes {
		b.keyspaceNotes[note] = append(b.keyspaceNotes[note], g.Name)
	}
	return from, nil
}

// notes returns the sentences that the restore shows to the operator. Those about the old cluster
// as a whole come first. Keyspaces with the same note share a sentence.
func (b *builder) notes() []string {
	notes := carry.ClusterNotes(property.WholeCluster, b.plan.Old)
	for _, note := range slices.Sorted(maps.Keys(b.keyspaceNotes)) {
		notes = append(notes, carry.Keyspaces(b.keyspaceNotes[note])+": "+note)
	}
	return notes
}
