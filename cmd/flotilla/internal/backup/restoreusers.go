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
		safeWay = "to keep the last users, first restore the last state with 'flotilla keyspace restore " + name +
			"', and then repeat this command"
	case errors.Is(err, keyspacerestore.ErrUsersUnknown):
		safeWay = "check the users in a copy that you restore with --as NEW"
	default:
		return err
	}
	return exit.New(exit.Refused, err, "nothing was changed; "+safeWay+
		"; or add --saved-users, with which the saved passwords and rights work again")
}
