package read

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
)

// When the backup returns to a location, each keyspace gets a new base there. One that was deleted
// or replaced in the meantime gets none, so its history looks complete although the last writes may
// be missing. The saved catalogs show that: the backup left a location between the last catalog
// that contains the keyspace, and the next.

// Absence is a time in which the backup was not at a location.
type Absence struct {
	// Elsewhere lists the locations at which it was instead. It is empty if the backup was stopped.
	Elsewhere []catalog.FormerBackup
}

// Describe returns the warning for a restore of the keyspace name.
func (a *Absence) Describe(name string) string {
	if len(a.Elsewhere) == 0 {
		return fmt.Sprintf("%s was deleted or replaced while the backup was stopped, "+
			"so this state may be missing its last writes", name)
	}
	var flags []string
	for _, location := range slices.Backward(a.Elsewhere) {
		from := textutil.Command{"--from", location.To}
		if location.Endpoint != "" {
			from = append(from, "--s3-endpoint", location.Endpoint)
		}
		flags = append(flags, from.String())
	}
	return fmt.Sprintf("%s was deleted or replaced while the backup was at another location, "+
		"so this state may be missing its last writes: "+
		"look for them with %s", name, strings.Join(flags, ", or "))
}

// absenceAtEnd returns the absence in which the group id ceased to be backed up, or nil. A restore
// needs no catalog, so one that is unusable is no error.
func absenceAtEnd(ctx context.Context, a *contents.Account, id wire.GroupID) (*Absence, error) {
	hasEnded := func(c contents.SavedCatalog) bool {
		g, _ := c.FindGroup(id)
		// Without a tenure, only a keyspace whose deletion waits gets a base in a new series.
		isOmitted := g.Stage().HasLostName() && g.Stage() != stage.Deleting && g.Last.Order == 0
		return contents.IsDeleted(c.View, id) || isOmitted
	}
	if a.Newest.View == nil || len(a.Newest.FormerBackups()) == 0 || !hasEnded(a.Newest) {
		return nil, nil
	}
	if err := a.ListOlderSnapshots(ctx); err != nil {
		return nil, err
	}
	last, next, err := a.CatalogsAround(ctx, a.UsableCatalogs(), a.Newest, hasEnded)
	if contents.IsPieceError(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}

	left := slices.DeleteFunc(slices.Clone(next.FormerBackups()), func(location catalog.FormerBackup) bool {
		return slices.Contains(last.FormerBackups(), location)
	})
	if len(left) == 0 {
		return nil, nil
	}
	isHere := func(location catalog.FormerBackup) bool {
		return contents.IsAt(next.Backup(), location.To, location.Endpoint)
	}
	return &Absence{Elsewhere: slices.DeleteFunc(left, isHere)}, nil
}
