package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/cmd/flotilla/internal/progress"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// A run of the benchmark writes keys into one or more tenants. A tenant is a keyspace or an etcd.
// The run deletes its keys at the end, but their old revisions take space until the tenant's owner
// compacts. This file makes the messages that tell the user so, before and after the run.

// usageTimeout is how long readUsage waits. It is short, because the result only adds figures to a
// message.
const usageTimeout = 5 * time.Second

// usage is a tenant's size, its quota and its current revision. quota is zero if the server does
// not report it.
type usage struct{ size, quota, revision int64 }

// readUsage reads the usage of t from its first endpoint. It returns nil if that fails, as it may
// for a user without the role root.
func (b *loadRun) readUsage(ctx context.Context, t *tenant) (u *usage) {
	ctx, cancel := context.WithTimeout(ctx, min(b.Timeout, usageTimeout))
	defer cancel()
	_ = t.endpoints[0].WithConn(func(conn *grpc.ClientConn) error {
		st, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
		if err == nil {
			u = &usage{size: st.DbSize, quota: st.DbSizeQuota, revision: st.GetHeader().GetRevision()}
		}
		return err
	})
	return u
}

// historyWarningBeforeRun says how much history a run may leave in existing tenants.
func (b *loadRun) historyWarningBeforeRun() string {
	limit := "half of its free quota"
	if b.maxGrowth > 0 {
		limit = progress.Size(b.maxGrowth)
	}
	return fmt.Sprintf("the keys below %s are deleted afterwards, but their history stays until you compact: each %s may grow by up to %s (--max-growth)",
		b.Prefix, b.tenantKind, limit)
}

// historyNoteAfterRun gives the sizes of the tenant that grew most, and the command that frees the
// space. Tenants whose usage could not be read before and after the run are not compared.
func (b *loadRun) historyNoteAfterRun() string {
	measured := slices.DeleteFunc(slices.Clone(b.tenants), func(t *tenant) bool {
		return t.before == nil || t.after == nil
	})
	text := "the history of this run stays until a compaction"
	// These placeholders stay in the suggested command unless the run had a single tenant.
	name := "NAME"
	revision := "REVISION"
	if len(measured) > 0 {
		t := slices.MaxFunc(measured, func(a, b *tenant) int {
			return cmp.Compare(a.after.size-a.before.size, b.after.size-b.before.size)
		})
		text += fmt.Sprintf(": %s went from %s to %s",
			t.name, progress.Size(t.before.size), progress.Size(t.after.size))
		if t.after.quota > 0 {
			text += fmt.Sprintf(", which is %d%% of its quota", 100*t.after.size/t.after.quota)
		}
		if len(b.tenants) == 1 {
			name, revision = t.name, fmt.Sprint(t.after.revision)
		}
	}

	command := "`flotilla keyspace compact " + name + "`"
	if b.tenantKind == "etcd" {
		command = "`etcdctl compact " + revision + "` and then `etcdctl defrag --cluster`"
	}
	return text + "; to free it, run " + command + ", which discards the history of all other keys too"
}
