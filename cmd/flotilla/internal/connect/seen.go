package connect

import (
	"fmt"

	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
)

// About prepares c and sh for a command that may ask a question about these keyspaces, and then
// acts on them by name. Call it before anything is read for the question. The command is refused if
// one of the names passes to another tenant, or is taken or freed, while the question waits. The
// nodes also check the tenant of each request (server/keyspaces/DESIGN.md#confirmed-tenants).
//
// A command that asks nothing means whichever keyspace has the name, so About does nothing then.
func (c Connection) About(sh *shell.Shell, yes bool, names ...string) error {
	if yes || !sh.Interactive || len(names) == 0 {
		return nil
	}
	before, err := c.owners(names)
	if err != nil {
		return err
	}

	var seen []ops.Seen
	for name, k := range before {
		seen = append(seen, ops.Seen{Name: name, Tenant: k.Tenant})
	}
	c.SetSeen(seen...)
	sh.CheckAfterAnswers(func() error {
		now, err := c.owners(names)
		if err != nil {
			return err
		}
		return checkSameHolders(names, before, now)
	})
	return nil
}

// owners returns the keyspaces that have these names now.
func (c Connection) owners(names []string) (map[string]declared.Actual, error) {
	state, err := declared.Read(c.BaseCtx, PerRequest{c}, names...)
	if err != nil {
		return nil, err
	}
	return state.Keyspaces, nil
}

// checkSameHolders fails unless each name has the same tenant now as before, or is still free.
func checkSameHolders(names []string, before, now map[string]declared.Actual) error {
	for _, name := range names {
		// A free name has the tenant 0.
		if before[name].Tenant != now[name].Tenant {
			return exit.New(
				exit.Precondition,
				fmt.Errorf("keyspace %s was created, deleted or replaced while the command waited for "+
					"confirmation: nothing was changed", name),
				"look at it, and repeat the command if you still want to",
			)
		}
	}
	return nil
}
