package backup

import (
	"context"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/operator/undo"
	"flotilla/internal/util/phrase"
	"flotilla/server/keyspaces"
)

// liveKeyspace implements undo.Keyspace.
type liveKeyspace struct{ *etcdclient.Client }

func (k liveKeyspace) Range(ctx context.Context, q *pb.RangeRequest) (*pb.RangeResponse, error) {
	return etcdclient.Read(ctx, k.Client, pb.NewKVClient, pb.KVClient.Range, q)
}

func (k liveKeyspace) Txn(ctx context.Context, q *pb.TxnRequest) (*pb.TxnResponse, error) {
	return etcdclient.Write(ctx, k.Client, pb.NewKVClient, pb.KVClient.Txn, q)
}

// withLiveKeyspace connects to the keyspace's etcd port, sets x.etcd, and calls fn.
func (x *undoer) withLiveKeyspace(s *cmdline.Settings, fn func() error) error {
	return etcdclient.WithName(x.BaseCtx, x.sh, s, x.name, func(_ context.Context, k *etcdclient.Client) error {
		x.etcd = liveKeyspace{k}
		return fn()
	})
}

// checkWritable fails unless the keyspace takes writes of its own, and has the quota for plan,
// which is nil before the keys are compared. A write beyond the quota would raise the alarm NOSPACE
// for all its clients. It also ties the etcd client to the keyspace that it has checked.
func (x *undoer) checkWritable(plan *undo.Plan) error {
	var growth int64
	if plan != nil {
		growth = plan.Growth
	}
	ctx, cancel := x.OperationContext()
	defer cancel()
	status, err := x.Survey(selection.With(ctx, selection.Names(x.name)))
	if err != nil {
		return err
	}
	i := slices.IndexFunc(status.Keyspaces, func(k protocol.KeyspaceStatus) bool {
		return k.Name == x.name && k.Group == x.live.Group
	})
	if i < 0 {
		return exit.New(exit.Precondition,
			fmt.Errorf("keyspace %s was deleted or replaced meanwhile: nothing was changed", x.name),
			"look at it, and repeat the command if you still want to")
	}
	cluster, err := clusterIDOf(&status)
	if err != nil {
		return err
	}
	x.etcd.Expect(catalog.EtcdClusterID(cluster, x.live.Group))

	k := status.Keyspaces[i]
	refuse := func(why, next string) error {
		return exit.Named(exit.Refused, "not_writable", fmt.Errorf("keyspace %s %s: nothing was changed", x.name, why), next)
	}
	switch obstacle := serving.Check(k); {
	case k.Link != nil && k.Link.State != linkwire.Switched.String():
		// One that forwards would take the writes, and pass them to its source.
		return refuse("follows a source", "undo the keys at the source, or take over first with 'flotilla keyspace switch "+x.name+"'")
	case obstacle != serving.None && !(obstacle.Brief && k.Measured):
		return refuse(obstacle.Text, obstacle.Next.For(x.name).String())
	case k.SizeBytes+growth > k.QuotaBytes:
		return refuse(
			fmt.Sprintf("has %s of its quota left, and the undo needs %s", phrase.Size(k.QuotaBytes-k.SizeBytes), phrase.Size(growth)),
			fmt.Sprintf("raise the quota with 'flotilla keyspace quota %s SIZE', or free space with 'flotilla keyspace compact %[1]s'", x.name))
	}
	return nil
}

// limits returns the keyspace's own limits on a transaction, or else etcd's defaults. The nodes do
// not tell the values of their flags.
func (x *undoer) limits() undo.Limits {
	standard := keyspaces.DefaultRequestLimits()
	amount := func(name string, standard int64) int {
		for _, setting := range x.live.Settings {
			if n, ok := settings.Keyspace.Find(name).Limit.Amount(setting.Value); ok && setting.Name == name {
				return int(n)
			}
		}
		return int(standard)
	}
	return undo.Limits{Bytes: amount(settings.RequestBytes, standard.Bytes), Operations: amount(settings.TxnOps, standard.TxnOps)}
}
