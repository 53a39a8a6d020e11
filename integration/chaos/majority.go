package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/internal/testbed"
)

// This file checks that a keyspace serves as long as it has a majority, even during a fault that
// threatens all keyspaces together, such as group 0 being down.
//
// Before such a fault, the run creates temporary keyspaces to check, called canaries. They have
// three voters, whatever the run's replication is, so that they can keep their majority while group
// 0 loses its own. They are deleted at the end of the step, because the next step may damage two
// nodes, which three voters do not survive.

const (
	// canaryCount is the number of canaries that a fault in outages.go creates.
	canaryCount = 3
	// probeTimeout bounds one call of probe, or of a similar check of a few requests.
	probeTimeout = 10 * time.Second
)

// makeCanaries creates count canaries, and waits until they serve at all nodes. It arranges for
// them to be deleted once all faults of the step have ended.
func (r *run) makeCanaries(ctx context.Context, fault *activeFault, count int) (names []string, _ error) {
	for range count {
		name := "canary-" + r.tenants.newName()
		if err := r.retryCommand(ctx, "keyspace", "create", name); err != nil {
			return nil, err
		}
		if r.Replication != 3 {
			if err := r.retryCommand(ctx, "keyspace", "set", name, "replication", "3"); err != nil {
				return nil, err
			}
		}
		names = append(names, name)
	}

	fault.afterStep = func(ctx context.Context) error {
		return each(ctx, names, r.deleteKeyspace)
	}
	// Wait until each keyspace has its three voters, and answers at every member.
	return names, each(ctx, names, func(ctx context.Context, name string) error {
		return r.eventually(ctx, judgeHealing, "keyspace "+name+" is in its place", func(ctx context.Context) error {
			groups, err := r.cluster.Members()[0].Groups(ctx)
			if g := groups[name]; err != nil || g.Moving || len(g.Voters) != 3 {
				return errors.Join(err, fmt.Errorf("its voters are %v", g.Voters))
			}
			return each(ctx, r.cluster.Members(), func(ctx context.Context, n *cluster.Node) error {
				_, err := probe(ctx, n, name)
				return err
			})
		})
	})
}

// each calls do for all items concurrently, and cancels the other calls at the first error.
func each[T any](ctx context.Context, items []T, do func(context.Context, T) error) error {
	calls, ctx := errgroup.WithContext(ctx)
	for _, item := range items {
		calls.Go(func() error { return do(ctx, item) })
	}
	return calls.Wait()
}

// groupsAt returns the status of the groups as node n reports it, by keyspace name. It retries
// until the status lists the voters of all the named keyspaces.
func (r *run) groupsAt(
	ctx context.Context,
	n *cluster.Node,
	names []string,
) (groups map[string]protocol.GroupStatus, _ error) {
	err := r.eventually(
		ctx,
		judgeStatus,
		fmt.Sprintf("node %d gives its status", n.ID),
		func(ctx context.Context) (err error) {
			groups, err = n.Groups(ctx)
			lacksVoters := func(name string) bool { return len(groups[name].Voters) == 0 }
			if err == nil && slices.ContainsFunc(names, lacksVoters) {
				err = fmt.Errorf("it lacks the voters of one of %v", names)
			}
			return err
		},
	)
	return groups, err
}

// checkMajorities calls checkMajority for each named keyspace that has a majority among the working
// nodes. It includes the churn keyspace, to which the run writes all the time. If no keyspace has a
// majority, the fault is marked noEffect, and is not counted.
//
// The caller keeps the fault in force until checkMajorities returns. So the checks can wait long
// enough for a slow machine, and still fail a cluster that would recover only when the fault ends.
func (r *run) checkMajorities(ctx context.Context, fault *activeFault, working []*cluster.Node, names []string) error {
	began := time.Now()
	names = append(slices.Clone(names), churnName)
	groups, err := r.groupsAt(ctx, working[0], names)
	if err != nil {
		return err
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		return !cluster.HaveMajority(working, groups[name])
	})
	err = each(ctx, names, func(ctx context.Context, name string) error {
		return r.checkMajority(ctx, fault, working, groups[name])
	})
	fault.noEffect = fault.noEffect || len(names) == 0
	fault.detail += fmt.Sprintf("%d keyspaces were judged at the nodes %v in %.1f s",
		len(names), cluster.IDs(working), time.Since(began).Seconds())
	return err
}

// checkMajority demands that a keyspace serves at each working node, and that its working voters
// pass the readiness check, by which a load balancer sends them traffic. It also demands that the
// last of its writes shows up in an export, and in the backup's bucket.
func (r *run) checkMajority(
	ctx context.Context,
	fault *activeFault,
	working []*cluster.Node,
	g protocol.GroupStatus,
) error {
	name := g.Keyspace
	// require retries try until it succeeds. If it does not succeed in time, the judge rejects
	// the run.
	require := func(what string, try func(context.Context) error) error {
		return r.eventually(
			ctx,
			judgeMajority,
			fmt.Sprintf("during %s, %s with the voters %v %s", fault.Name(), name, g.Voters, what),
			try,
		)
	}
	var last ackedPut
	for _, n := range working {
		err := require(fmt.Sprint("serves at node ", n.ID), func(ctx context.Context) (err error) {
			last, err = probe(ctx, n, name)
			return err
		})
		if err != nil {
			return err
		}
	}

	for _, n := range cluster.Among(working, g.Voters) {
		if err := require(fmt.Sprint("gets traffic at node ", n.ID), n.Ready); err != nil {
			return err
		}
	}

	// Export fails with ErrStaleExport if the exported data lacks last.value.
	err := require("can be exported", func(ctx context.Context) error {
		err := r.cluster.Export(ctx, working, name, last.value)
		// An export that lacks an acknowledged write is wrong even if a later one has it.
		if errors.Is(err, cluster.ErrStaleExport) {
			r.board.Reject(judgeMajority, "during %s: %v", fault.Name(), err)
		}
		return err
	})
	if err != nil {
		return err
	}

	return require("is backed up", func(ctx context.Context) error {
		// Pause before each try, because a try starts processes that read the bucket.
		testbed.Sleep(ctx, restoreBackoff)
		return r.inBucket(ctx, name, last.revision)
	})
}

// ackedPut is an acknowledged put.
type ackedPut struct {
	value    string
	revision int64
}

// probe grants a lease, puts a new value, and gets that back from a linearizable read and from a
// watch, all at one node.
func probe(ctx context.Context, n *cluster.Node, name string) (ackedPut, error) {
	w := ackedPut{value: rand.Text()}
	key := fmt.Append(nil, "probe-", n.ID)
	err := callNode(ctx, n, name, probeTimeout, func(ctx context.Context, conn *grpc.ClientConn) error {
		if _, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 2}); err != nil {
			return fmt.Errorf("grant a lease: %w", err)
		}
		put, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key, Value: []byte(w.value)})
		if err != nil {
			return fmt.Errorf("put: %w", err)
		}

		w.revision = put.Header.Revision
		got, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: key})
		if err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != w.value {
			return errors.Join(fmt.Errorf("a read gives %v", got), err)
		}

		return checkWatchDelivers(ctx, conn, key, w)
	})
	return w, err
}

// checkWatchDelivers returns nil if a watch of key, from the revision of w, first delivers w's
// value.
func checkWatchDelivers(ctx context.Context, conn *grpc.ClientConn, key []byte, w ackedPut) error {
	watch, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}

	create := &pb.WatchCreateRequest{Key: key, StartRevision: w.revision}
	err = watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	var response *pb.WatchResponse
	for err == nil && len(response.GetEvents()) == 0 && !response.GetCanceled() {
		response, err = watch.Recv()
	}
	if err != nil || response.Canceled || string(response.Events[0].Kv.Value) != w.value {
		return errors.Join(fmt.Errorf("a watch gives %v", response), err)
	}
	return nil
}

// inBucket returns nil if the keyspace can be rebuilt up to the revision from the bucket alone. It
// asks no node.
func (r *run) inBucket(ctx context.Context, name string, revision int64) error {
	list, err := r.cluster.Run(ctx, "backup", "list", name, "--from", r.bucketPath(), "--output", "json")
	if err != nil {
		return err
	}

	var shipped int64
	for line := range strings.Lines(list) {
		var span struct {
			To int64 `json:"to_revision"`
		}
		if json.Unmarshal([]byte(line), &span) == nil { // Lines that are not JSON are only notes.
			shipped = max(shipped, span.To)
		}
	}
	if shipped < revision {
		return fmt.Errorf("the bucket ends at revision %d, before %d", shipped, revision)
	}
	_, err = r.cluster.Run(ctx, "backup", "verify", name, "--latest", "--from", r.bucketPath())
	return err
}
