package backup_test

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// errPartialRestore says that a restore of the whole cluster would lack something.
var errPartialRestore = errors.New("the restore is not complete")

// clusterReading is what a restore of the whole cluster gets from a backup.
type clusterReading struct {
	catalog *catalog.View
	// sums has the hash of the state of each keyspace that can be restored.
	sums          map[string][sha256.Size]byte
	faults, notes []string
}

// readCluster reads each group as `cluster restore` does. The reading is also valid with
// errPartialRestore.
func readCluster(ctx context.Context, r *backup.Reader, at time.Time) (clusterReading, error) {
	all, err := r.Saved(ctx, at)
	if err != nil {
		return clusterReading{}, err
	}

	got := clusterReading{all.Catalog, map[string][sha256.Size]byte{}, all.Faults, all.Notes}
	for _, id := range slices.Sorted(maps.Keys(all.Groups)) {
		if err := got.add(ctx, id, all.Groups[id]); err != nil {
			return got, err
		}
	}
	got.faults = slices.DeleteFunc(got.faults, func(fault string) bool { return fault == "" })
	if len(got.faults) > 0 {
		return got, fmt.Errorf("%w: %q", errPartialRestore, got.faults)
	}
	return got, nil
}

func (got *clusterReading) add(ctx context.Context, id wire.GroupID, g *saved.Group) error {
	got.faults = append(got.faults, g.Fault)
	if g.Open == nil {
		return nil
	}
	state, err := g.Open(ctx)
	if errors.Is(err, saved.ErrUnusable) {
		got.faults = append(got.faults, fmt.Sprintf("group %d is left out: %v", id, err))
		return nil
	} else if err != nil {
		return err
	}
	if state.Close != nil {
		defer state.Close()
	}

	got.faults = append(got.faults, state.Fault)
	got.notes = append(got.notes, state.Notes...)
	hash := sha256.New()
	err = state.Write(hash)
	if name := cmp.Or(g.NewName, got.catalog.NameOf(id)); name != "" {
		got.sums[name] = [sha256.Size]byte(hash.Sum(nil))
	}
	return err
}
