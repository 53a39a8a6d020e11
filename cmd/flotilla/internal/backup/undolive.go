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
	return etcdclient.WithUndo(x.Connection, x.sh, s, x.name, func(_ context.Context, k *etcdclient.Client) error {
		x.etcd = liveKeyspace{k}
		return fn()
	})
}

// checkWritable fails unless the keyspace takes the writes of plan, which is nil before the keys
// are compared. It also ties the etcd client to the keyspace that it has checked.
func (x *undoer) checkWritable(plan *undo.Plan) error {
	k, err := x.surveyLive()
	if err != nil {
		return err
	}
	if err := x.checkState(k); err != nil {
		return err
	}
	alarms, err := x.listAlarms(k)
	if err != nil {
		return err
	}
	hasNoSpace := false
	for _, alarm := range alarms {
		if alarm.Alarm != pb.AlarmType_NOSPACE {
			return x.refuseFor(serving.Alarmed)
		}
		hasNoSpace = true
	}

	// A deletion needs no space.
	if plan == nil || plan.Writes() == plan.Counts[undo.Delete] {
		return nil
	}
	switch {
	case serving.IsFull(k):
		return x.refuseFor(serving.Full)
	case hasNoSpace:
		return x.refuseFor(serving.Alarmed)
	case k.State == protocol.GroupDisksFull:
		return x.refuseFor(serving.DisksFull)
	case k.SizeBytes+plan.Growth > k.QuotaBytes:
		// A write beyond the quota would raise the alarm NOSPACE for all the keyspace's clients.
		left, needed := phrase.Size(k.QuotaBytes-k.SizeBytes), phrase.Size(plan.Growth)
		return x.refuse(fmt.Sprintf("has %s of its quota left, and the undo needs %s", left, needed),
			fmt.Sprintf("raise the quota with 'flotilla keyspace quota %s SIZE', "+
				"or free space with 'flotilla keyspace compact %[1]s'", x.name))
	}
	return nil
}

// surveyLive returns the status of the keyspace, and ties the etcd client to it.
func (x *undoer) surveyLive() (k protocol.KeyspaceStatus, _ error) {
	ctx, cancel := x.OperationContext()
	defer cancel()
	status, err := x.Survey(selection.With(ctx, selection.Names(x.name)))
	if err != nil {
		return k, err
	}
	i := slices.IndexFunc(status.Keyspaces, func(k protocol.KeyspaceStatus) bool {
		return k.Name == x.name && k.Group == x.live.Group
	})
	if i < 0 {
		return k, exit.New(exit.Precondition,
			fmt.Errorf("keyspace %s was deleted or replaced meanwhile: nothing was changed", x.name),
			"look at it, and repeat the command if you still want to")
	}
	cluster, err := clusterIDOf(&status)
	if err != nil {
		return k, err
	}
	x.etcd.Expect(catalog.EtcdClusterID(cluster, x.live.Group))
	return status.Keyspaces[i], nil
}

// checkState fails if the status k rules out any undo. A suspension does not, and for an alarm or a
// lack of space that depends on the alarm and the plan.
func (x *undoer) checkState(k protocol.KeyspaceStatus) error {
	if k.Link != nil && k.Link.State != linkwire.Switched.String() {
		return x.refuse("follows a source",
			"undo the keys at the source, or take over first with 'flotilla keyspace switch "+x.name+"'")
	}
	if obstacle := serving.OfStage(k); obstacle != serving.None {
		return x.refuseFor(obstacle)
	}
	switch obstacle := serving.Check(k); obstacle {
	case serving.None, serving.Electing, serving.Suspended, serving.Alarmed, serving.Full, serving.DisksFull:
		if !k.Measured {
			return x.refuseFor(serving.Unreported)
		}
		return nil
	default:
		return x.refuseFor(obstacle)
	}
}

// listAlarms asks the keyspace for its alarms. Its status k does not say which they are, and shows
// a suspension in place of an alarm or a fence.
func (x *undoer) listAlarms(k protocol.KeyspaceStatus) ([]*pb.AlarmMember, error) {
	list := &pb.AlarmRequest{Action: pb.AlarmRequest_GET}
	r, err := etcdclient.Read(x.BaseCtx, x.etcd.Client, pb.NewMaintenanceClient, pb.MaintenanceClient.Alarm, list)
	if err == nil {
		return r.Alarms, nil
	}
	switch e := exit.Classify(err); {
	case e.Code == exit.Corrupt:
		return nil, x.refuseFor(serving.Fenced)
	case e.Name == "forbidden" && k.State == protocol.GroupSuspended:
		return nil, exit.Named(exit.Refused, "not_writable",
			fmt.Errorf("keyspace %s is suspended, and no node has accepted the undo: "+
				"nothing was changed\n%w", x.name, e.Err),
			"that takes a certificate with the role 'all', an etcd port with TLS or on loopback, and a node of this "+
				"command's version; or let all clients in first, with 'flotilla keyspace resume "+x.name+"'")
	}
	return nil, err
}

func (x *undoer) refuseFor(obstacle serving.Obstacle) error {
	return x.refuse(obstacle.Text, obstacle.Next.For(x.name).String())
}

// refuse returns the error for a keyspace that cannot take the undo. why follows its name.
func (x *undoer) refuse(why, next string) error {
	return exit.Named(exit.Refused, "not_writable", fmt.Errorf("keyspace %s %s: nothing was changed", x.name, why), next)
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
