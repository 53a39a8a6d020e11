package backup

import (
	"context"
	"errors"
	"io"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/admin/carry"
	"flotilla/internal/format/state"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/server/backup"
)

// pastOfBackup returns where to find the users that the keyspace has had after moment. It returns
// nil for the last state of the cluster's own backup, which isOwn says that reader reads.
func (x *restorer) pastOfBackup(reader *backup.Reader, moment backup.Moment, isOwn bool) *keyspacerestore.Past {
	isLast, last := moment == (backup.Moment{}), lastAuthIn(reader, x.name)
	switch {
	case isOwn && isLast:
		return nil
	case isOwn:
		return &keyspacerestore.Past{LastInSource: last, LastInCluster: last}
	case isLast:
		return &keyspacerestore.Past{LastInCluster: x.lastAuthInOwnBackup}
	}
	return &keyspacerestore.Past{LastInSource: last, LastInCluster: x.lastAuthInOwnBackup}
}

// lastAuthInOwnBackup is lastAuthIn for the cluster's own backup, during a restore from elsewhere.
func (x *restorer) lastAuthInOwnBackup(ctx context.Context) (state.Auth, error) {
	// That bucket may be down, and must not hold the restore up for long.
	opening, cancel := context.WithTimeout(ctx, x.Timeout)
	defer cancel()
	source, err := ownSource(opening, x.Connection, backup.Source{IdentityFiles: x.named.IdentityFiles})
	if err != nil {
		return state.Auth{}, err
	}
	reader, err := openBackup(opening, source)
	if err != nil {
		return state.Auth{}, err
	}
	defer reader.Close()
	return lastAuthIn(reader, x.name)(ctx)
}

// lastAuthIn returns a function that reads the Auth of the last state that the backup has of the
// keyspace name. That takes as long as reading the backup for a restore.
func lastAuthIn(reader *backup.Reader, name string) func(context.Context) (state.Auth, error) {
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

// adviseOnUsers adds the next step to a refusal that protects the users of the keyspace name. It
// returns any other error as it is.
func adviseOnUsers(err error, name string) error {
	var safeWay string
	switch {
	case errors.Is(err, keyspacerestore.ErrCannotKeepUsers):
		safeWay = "upgrade the nodes"
	case errors.Is(err, keyspacerestore.ErrUsersChanged):
		safeWay = "to keep the last users, first restore the backup's last state of " + name +
			", without --at or --revision, and then repeat this command without --as"
	case errors.Is(err, keyspacerestore.ErrUsersNeedKey):
		safeWay = "give its key with --identity FILE"
	case errors.Is(err, keyspacerestore.ErrUsersUnknown):
		safeWay = "check the users in a copy that you restore with --as NEW"
	default:
		return err
	}
	return exit.New(exit.Refused, err, "nothing was changed; "+safeWay+
		"; or add --saved-users, with which the saved passwords and rights work again")
}
