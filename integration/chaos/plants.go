package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/report"
	"flotilla/internal/testutil/mutant"
	"flotilla/internal/testutil/mutant/active"
)

// divergingApply is a planted fault that makes one replica store a wrong value. Unlike the other
// plants, it must be found and healed by flotilla itself, and not by a judge. It is active only on
// divergingNode.
const (
	divergingApply = "diverging-apply"
	divergingNode  = 1
)

// plants lists the values of --plant. A plant is a deliberate bug that is compiled into flotilla,
// to prove that the judges find it. A judge is one named check of the run, and it "rejects" if it
// sees a violation.
//
// row names the bug in the table of internal/testutil/mutant. finders are the judges whose
// rejection reveals that bug. Any other rejection, such as slow healing on a busy machine, does not
// count as finding it.
var plants = map[string]struct {
	row     mutant.Name
	finders []judge.Name
}{
	"no-fsync": {"journal-unsynced", []judge.Name{
		judge.NothingLost, judge.Fresh, judge.Linearizable, judge.KVLinearizable, judgeDataKept, judgeDiverged,
	}},
	"read-without-quorum":  {"read-asks-nobody", []judge.Name{judge.Fresh, judge.Linearizable, judge.KVLinearizable}},
	"watch-drops-event":    {"keyspace-watch-drops-event", []judge.Name{judge.Watches}},
	"standby-takes-writes": {"link-takes-writes", []judge.Name{judgeOneWriter}},
	divergingApply:         {row: "keyspace-diverging-apply"},
}

// plantedEnv returns the environment variables that switch the planted fault on at a node, or nil.
// It is used as cluster.Config.Env.
func (r *run) plantedEnv(node int) []string {
	if r.plant == "" || (r.plant == divergingApply && node != divergingNode) {
		return nil
	}
	return []string{active.Variable + "=" + string(plants[r.plant].row)}
}

// plantResult returns the exit code and the result line of a run with a planted fault. Such a run
// succeeds if the fault was found. code is exitPassed or exitFailed, as an ordinary run would
// have it.
func (r *run) plantResult(code int, judges []report.Judge) (int, string) {
	finds := func(j report.Judge) bool {
		return !j.Passed && slices.Contains(plants[r.plant].finders, judge.Name(j.Name))
	}
	switch {
	case r.plant == divergingApply && code == exitPassed:
		return exitPassed, "flotilla has FOUND AND HEALED the planted fault"
	case slices.ContainsFunc(judges, finds):
		return exitPassed, "the planted fault was FOUND"
	}
	return exitFailed, "the planted fault was NOT FOUND"
}

// diverge runs the plant divergingApply. It makes one replica of a keyspace store a wrong value,
// and waits until the cluster has noticed and rebuilt that replica. No other clients run, because
// their judges would see the wrong value before the cluster does.
func (r *run) diverge(ctx context.Context) error {
	var name string
	// Create keyspaces (tenants) until one has a voting replica on divergingNode.
	for name == "" || !r.observer.votes(divergingNode, name) {
		name = r.tenants.newName()
		if err := errors.Join(r.makeTenant(ctx, name), r.awaitHealing(ctx)); err != nil {
			return err
		}
	}

	r.printf("node %d stores a wrong value in keyspace %s", divergingNode, name)
	// The planted fault acts at the 50th put of a key that exists already. makeTenant has filled
	// the keyspace once, so filling it again makes enough such puts.
	if err := r.fill(ctx, name); err != nil {
		return err
	}

	err := r.eventually(ctx, judgeDiverged, "the replica is reported and rebuilt", func(ctx context.Context) error {
		// Ask node 2, which does not have the planted fault.
		status, err := r.cluster.Members()[1].Survey(ctx)
		if err != nil {
			return err
		}
		reported := slices.ContainsFunc(status.Findings, func(f protocol.Finding) bool {
			return f.Code == "replica_diverged" && f.Node == divergingNode
		})
		if !reported {
			return errors.New(describeStatus(status))
		}
		return errors.Join(r.settled(status), r.checkReplicaKeys(ctx, name))
	})
	if err == nil {
		r.printf("status reports the replica, and its successor has the right values")
	}
	return err
}

// checkReplicaKeys returns nil if the replica on divergingNode has the right value for each key
// that fill has put. Its reads are serializable, so that this replica answers them from its
// own state.
func (r *run) checkReplicaKeys(ctx context.Context, name string) error {
	conn, err := r.cluster.Members()[divergingNode-1].Dial(name)
	if err != nil {
		return err
	}
	defer conn.Close()
	for i := range tenantKeys {
		key, value := tenantPair(i)
		response, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: key, Serializable: true})
		if err != nil {
			return err
		}
		if len(response.Kvs) != 1 || !bytes.Equal(response.Kvs[0].Value, value) {
			return fmt.Errorf("node %d has a wrong value for %s", divergingNode, key)
		}
	}
	return nil
}
