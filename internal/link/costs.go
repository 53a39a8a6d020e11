package link

import (
	"context"
	"fmt"

	"flotilla/internal/util/textutil"
)

// followingCosts says what the link costs an etcd for as long as it follows. If the source does not answer, a check reports that.
func (r *runner) followingCosts(ctx context.Context) []string {
	if leaderStateOf(r.link()).Flotilla {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	size, _, err := r.source.DatabaseSize(ctx)
	if err != nil {
		return nil
	}
	costs := []string{fmt.Sprintf("following costs etcd a watch, a few reads, and log entries for polling its users; each change of users and each "+
		"long outage costs it a snapshot (%s), during which it must not be defragmented", textutil.FormatSize((size+1<<20-1)>>20<<20))}
	if auth, err := r.source.Auth(ctx); err == nil && !auth.Known {
		if access, err := r.source.Access(ctx); err == nil && len(access.Users) > 0 {
			costs = append(costs, "this etcd cannot be asked whether a password has changed, so it also sends a snapshot each hour and for each run of the checks")
		}
	}
	return costs
}
