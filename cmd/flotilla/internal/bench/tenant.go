package bench

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/util/syncutil"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// tenant is a keyspace or an etcd under load. This file has what a run does to each tenant before
// and after the load:
//
//  1. It checks that the run's prefix (b.Prefix), below which all its keys lie, is empty.
//  2. It opens the connections.
//  3. It finds out how much of the quota is free, unless the user has limited the growth
//     (b.maxGrowth).
//  4. At the end, it removes the keys below the prefix.
//
// A temporary keyspace (b.temporary) is created for the run and deleted afterwards, so it needs
// only the first two steps.
type tenant struct {
	name      string
	endpoints []*etcdclient.Endpoint
	// metrics holds the last reading of the metrics of each endpoint. It has entries only for those
	// members of an etcd that serve their metrics at their client URL.
	metrics map[*etcdclient.Endpoint]*meteredServer

	conns []*grpc.ClientConn
	// clusterID is the id in the tenant's first answer to a probe, or zero before that.
	clusterID uint64
	// members is the number of members that an etcd reports, or zero.
	members int
	// freeQuota is the unused part of the quota, in bytes.
	freeQuota int64
	// before and after are the space that the tenant uses before and after the run, or nil if that
	// is unknown.
	before, after *usage
	// needsCleanup says that the run may have created the keyspace or written keys to the tenant,
	// and has not removed them yet.
	needsCleanup bool
}

// checkEndpoints probes each endpoint of t, and refuses endpoints of different clusters. It ignores
// the errors for which expected returns true.
func (b *loadRun) checkEndpoints(ctx context.Context, t *tenant, expected func(error) bool) error {
	for _, e := range t.endpoints {
		err := e.WithConn(func(conn *grpc.ClientConn) error { return b.probe(ctx, t, conn) })
		if err != nil && !expected(err) {
			return fmt.Errorf("%s: %w", e.Addr, err)
		}
	}
	return nil
}

// probe makes a linearizable read of the run's prefix, which must be empty.
func (b *loadRun) probe(ctx context.Context, t *tenant, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithTimeout(ctx, b.Timeout)
	defer cancel()
	r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{
		Key:       []byte(b.Prefix),
		RangeEnd:  b.prefixEnd(),
		CountOnly: true,
	})
	if err != nil {
		return err
	}

	id := r.GetHeader().GetClusterId()
	// The first answer sets the id, and later ones must match it.
	t.clusterID = cmp.Or(t.clusterID, id)
	if t.clusterID != id {
		// Usagef takes the hint, and returns a function that formats the error.
		return cmdline.Usagef("commas separate the members of one cluster, and spaces separate etcds")(
			"the endpoints of %s belong to different clusters", t.name)
	}
	if r.Count > 0 {
		return exit.New(
			exit.Precondition,
			fmt.Errorf("%s already has keys below %s", t.name, b.Prefix),
			"run it again, which takes another prefix",
		)
	}
	return nil
}

// prefixEnd returns the end of the range of the run's keys. The prefix ends in "/", and "0" is the
// next byte.
func (b *loadRun) prefixEnd() []byte { return []byte(strings.TrimSuffix(b.Prefix, "/") + "0") }

// connect opens as many connections to t as the workload (b.Mix) asks for, using the endpoints of t
// in turn. Each tenant begins at a different endpoint, so that the connections are spread over all
// servers. Unless t is a temporary keyspace, connect also reads its usage and its free quota.
func (b *loadRun) connect(ctx context.Context, t *tenant) error {
	first := slices.Index(b.tenants, t)
	for i := range b.Mix.Connections {
		e := t.endpoints[(first+i)%len(t.endpoints)]
		conn, err := e.Dial()
		if err != nil {
			return err
		}
		t.conns = append(t.conns, conn)
		if err := b.awaitTenant(ctx, t, conn); err != nil {
			return fmt.Errorf("%s, connection %d, to %s: %w", t.name, i+1, e.Addr, err)
		}
	}
	if b.temporary {
		return nil
	}

	t.before = b.readUsage(ctx, t)
	if b.maxGrowth > 0 {
		return nil
	}
	return b.readFreeQuota(ctx, t)
}

// awaitTenant probes t. For a temporary keyspace it retries until the node knows the keyspace and a
// leader is elected.
func (b *loadRun) awaitTenant(ctx context.Context, t *tenant, conn *grpc.ClientConn) error {
	timeout, cancel := context.WithTimeout(ctx, b.Timeout)
	defer cancel()
	for {
		err := b.probe(ctx, t, conn)
		notReady := b.temporary && (etcdclient.IsTransient(err) || status.Code(err) == codes.NotFound)
		if !notReady || syncutil.Sleep(timeout, etcdclient.RetryBackoff) != nil {
			return err
		}
	}
}

// readFreeQuota sets t.freeQuota to the minimum over all endpoints. The members of an etcd differ
// in size and may differ in quota, and the first one to fill up stops all writes.
func (b *loadRun) readFreeQuota(ctx context.Context, t *tenant) error {
	var free []int64
	for _, e := range t.endpoints {
		var st *pb.StatusResponse
		err := e.WithConn(func(conn *grpc.ClientConn) (err error) {
			ctx, cancel := context.WithTimeout(ctx, b.Timeout)
			defer cancel()
			st, err = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
			return err
		})
		switch m := t.metrics[e]; {
		case etcdclient.IsTransient(err):
			return fmt.Errorf("%s: %w", e.Addr, err)
		case st.GetDbSizeQuota() > 0:
			// The status has the quota. If Status has failed, st is nil and the getter returns 0.
			free = append(free, st.DbSizeQuota-st.DbSize)
		case m != nil && m.last.quota > 0:
			// Use the last reading of the metrics. An etcd before 3.6 reports its quota only there,
			// and may refuse to show its status to this user.
			free = append(free, int64(m.last.quota-m.last.size))
		default:
			return cmdline.Usagef("say how much it may grow, like --max-growth 500MiB")(
				"%s does not report its quota, which this load could fill", e.Addr,
			)
		}
	}
	t.freeQuota = slices.Min(free)
	return nil
}

// removeKeys deletes all keys below the run's prefix. It tries the endpoints of t in turn, until
// one succeeds.
func (b *loadRun) removeKeys(ctx context.Context, t *tenant) error {
	var failures []error
	for _, e := range t.endpoints {
		err := e.WithConn(func(conn *grpc.ClientConn) (err error) {
			for more := true; more && err == nil; {
				more, err = b.removeSome(ctx, pb.NewKVClient(conn))
			}
			return err
		})
		if err == nil {
			t.after = b.readUsage(ctx, t)
			return nil
		}
		failures = append(failures, fmt.Errorf("%s: %s", e.Addr, etcdclient.ErrorMessage(err)))
	}
	return errors.Join(failures...)
}

// removeSome deletes one batch of the run's keys. Deleting millions in one request would stall the
// server for its other clients.
func (b *loadRun) removeSome(ctx context.Context, kv pb.KVClient) (more bool, _ error) {
	const keysAtOnce = 5000
	ctx, cancel := context.WithTimeout(ctx, max(b.Timeout, cleanUpTimeout))
	defer cancel()
	from, to := []byte(b.Prefix), b.prefixEnd()
	page, err := kv.Range(
		ctx,
		&pb.RangeRequest{Key: from, RangeEnd: to, Limit: keysAtOnce, KeysOnly: true},
		grpc.MaxCallRecvMsgSize(math.MaxInt32),
	)
	// Send no delete if there are no keys. A user who may not write has left none, and would be
	// refused.
	if err != nil || len(page.Kvs) == 0 {
		return false, err
	}

	// If more keys follow the page, delete only up to and including its last key. Check that this
	// key has the run's prefix, so that a wrong answer cannot widen the range.
	if last := page.Kvs[len(page.Kvs)-1].Key; page.More && bytes.HasPrefix(last, from) {
		// The end of a range is exclusive, and this is the smallest key after last.
		to = append(last, 0)
	}
	_, err = kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: from, RangeEnd: to})
	return page.More, err
}
