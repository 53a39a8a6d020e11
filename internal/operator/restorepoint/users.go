package restorepoint

import (
	"context"
	"io"

	"flotilla/internal/admin/carry"
	"flotilla/internal/format/state"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/server/backup"
)

// past says where to find the keyspace's last users. It returns nil for the latest state in the
// cluster's own backup, which contains them.
func (c *chooser) past() *keyspacerestore.Past {
	inSource := lastAuthIn(c.reader, c.Name)
	inCluster := LastAuthInOwnBackup(c.cluster, c.Name, c.Source.IdentityFiles)
	switch {
	case c.clusterShips && c.wantsLatest():
		return nil
	case c.clusterShips:
		return &keyspacerestore.Past{LastInSource: inSource, LastInCluster: inSource}
	case c.wantsLatest():
		return &keyspacerestore.Past{LastInCluster: inCluster}
	}
	return &keyspacerestore.Past{LastInSource: inSource, LastInCluster: inCluster}
}

// LastAuthInOwnBackup returns a function that reads the keyspace's last Auth from the cluster's own
// backup. It is for a restore from a file or from another backup.
func LastAuthInOwnBackup(
	cluster backupcheck.Cluster,
	name string,
	identityFiles []string,
) func(context.Context) (state.Auth, error) {
	return func(ctx context.Context) (state.Auth, error) {
		// That bucket may be down, and must not delay the restore for long.
		opening, cancel := context.WithTimeout(ctx, cluster.Timeout)
		defer cancel()
		source, err := cluster.OwnSource(opening, backup.Source{IdentityFiles: identityFiles})
		if err != nil {
			return state.Auth{}, err
		}
		reader, err := backup.Open(opening, source)
		if err != nil {
			return state.Auth{}, err
		}
		defer reader.Close()
		return lastAuthIn(reader, name)(ctx)
	}
}

// lastAuthIn returns a function that reads the Auth of the keyspace's last state in a backup. That
// takes as long as reading the state for a restore.
func lastAuthIn(reader Backup, name string) func(context.Context) (state.Auth, error) {
	return func(ctx context.Context) (state.Auth, error) {
		last, err := reader.RestoreNamesake(ctx, name, 0, backup.Moment{})
		if err != nil {
			return state.Auth{}, err
		}
		defer last.Close()

		from, to := io.Pipe()
		written := make(chan struct{})
		go func() {
			defer close(written)
			_, err := last.WriteTo(to)
			to.CloseWithError(err)
		}()
		head, _, err := carry.Peek(from)
		from.Close()
		<-written
		return head.Auth, err
	}
}
