package link

import (
	"context"
	"fmt"

	"flotilla/internal/util/textutil"
)

// checkLoad is the check "load" before a switch. It tells the operator what following costs the
// source. That load is unavoidable, so the check never fails.
func (r *runner) checkLoad(ctx context.Context) Check {
	// The source is a flotilla keyspace, and not etcd.
	if leaderStateOf(r.link()).Flotilla {
		return passed("following costs the source a watch, a few reads, and a snapshot for each change of users")
	}
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()

	size, _, err := r.source.DatabaseSize(ctx)
	if err != nil {
		return warned("%v", err)
	}

	const mib = 1 << 20
	detail := fmt.Sprintf(
		"following costs etcd a watch, reads, log entries for polling its users, and a snapshot (%s) for each change of users "+
			"and each long outage; defragmenting a member during a snapshot stalls it",
		textutil.FormatSize((size+mib-1)/mib*mib),
	)
	// An etcd that does not report its Auth revision (Known) gives no sign when a password changes.
	// If it has users, the link must fetch snapshots from time to time to find out.
	if auth, err := r.source.Auth(ctx); err == nil && !auth.Known {
		if access, err := r.source.Access(ctx); err == nil && len(access.Users) > 0 {
			detail += "; this etcd does not show changes of passwords, so it also sends one each hour and for these checks"
		}
	}
	return passed("%s", detail)
}
