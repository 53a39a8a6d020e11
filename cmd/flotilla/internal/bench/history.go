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

// A run deletes its keys, but their revisions take space until the owner of the tenant (the
// keyspace or etcd under load) compacts. This file has the notes that say so before and after
// the run.

// sizeTimeout bounds the reading of a tenant's size, which only adds figures to a note.
const sizeTimeout = 5 * time.Second

// usage is the size that a tenant's quota counts. quota is zero if the server does not report it.
type usage struct{ size, quota, revision int64 }

// readUsage asks the first endpoint of t. It returns nil if that fails, as it may for a user
// without the role root.
func (b *loadRun) readUsage(ctx context.Context, t *tenant) (u *usage) {
	ctx, cancel := context.WithTimeout(ctx, min(b.Timeout, sizeTimeout))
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

// historyNotice returns the warning that is printed before a run on existing tenants.
func (b *loadRun) historyNotice() string {
	limit := "half of its free quota"
	if b.maxGrowth > 0 {
		limit = progress.Size(b.maxGrowth)
	}
	return fmt.Sprintf("the keys below %s are deleted afterwards, but their history stays until you compact: each %s may grow by up to %s (--max-growth)",
		b.Prefix, b.noun, limit)
}

// historyNote returns the note that is printed after the run. It gives the sizes of the tenant that
// grew most, and the command that frees the space.
func (b *loadRun) historyNote() string {
	measured := slices.DeleteFunc(slices.Clone(b.tenants), func(t *tenant) bool {
		return t.before == nil || t.after == nil
	})
	text := "the history of this run stays until a compaction"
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
	if b.noun == "etcd" {
		command = "`etcdctl compact " + revision + "` and then `etcdctl defrag --cluster`"
	}
	return text + "; to free it, run " + command + ", which discards the history of all other keys too"
}
