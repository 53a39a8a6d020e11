package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/disk"
	"flotilla/integration/chaos/schedule"
)

// rot flips a bit on the disk of a running node, below its page cache, so that normal reads still
// see the intact bytes. The node's scrub, its background check of all files, must find and repair
// the damage.
//
// The check is in fault.afterStep, which runs when all faults of the step have ended. After a whole
// pass of the scrub, the node is stopped and the cache is emptied, and its files must then be
// intact. The check reads the disk and not a counter of repairs, since the node may have
// overwritten the damaged bytes without ever seeing them.
func (r *run) rot(ctx context.Context, fault *activeFault) (err error) {
	n := fault.nodes[0]
	// The variant says which kind of file is damaged. In a keyspace's file, the bit is flipped
	// within a random value of the large keyspace (bulk.go), which text holds. A damaged catalog
	// may make the node exit, after which it is wiped and joins again.
	var text []byte
	switch fault.Variant {
	case schedule.KeyspaceFile:
		text = bulkValue(fault.rand.IntN(len(r.bulk.written))) // Only the scrub reads these bytes.
	case schedule.CatalogFile:
		r.exits.expect(n, fault, wipeAndJoin, exitCorrupt)
	}

	// Tell the other checks that the node may now report a loss of data, and may empty its data
	// directory until the cluster has healed.
	r.exits.recordDamage(n)
	fault.onHealed = append(fault.onHealed, r.load.DiskMayBeLost(n.ID))
	fault.detail, err = n.Disk.Rot(fileKinds[fault.Variant], text)
	fault.noEffect = errors.Is(err, disk.ErrNoFile)
	if fault.noEffect {
		return nil
	}

	fault.afterStep = func(ctx context.Context) error {
		if err := r.awaitRepair(ctx, fault); err != nil {
			return err
		}
		if err := errors.Join(r.stop(ctx, n), n.Disk.DropCache()); err != nil {
			return err
		}
		r.board.Count(judgeRot, 1)
		_, err := r.cluster.Run(ctx, "offline", "verify", "--data", n.Data)
		if err != nil && ctx.Err() == nil {
			r.board.Reject(judgeRot, "node %d is healthy after a whole scrub since %s, but: %v",
				n.ID, fault.detail, err)
			return errRejected
		}
		return ctx.Err()
	}
	return err
}

// awaitRepair waits until each of the fault's nodes has made a whole pass of its scrub since the
// damage, and the cluster has healed.
func (r *run) awaitRepair(ctx context.Context, fault *activeFault) error {
	// wanted has the value that each node's counter of scrub passes must reach. A node that was
	// down during the damage counts from 0, so one pass is enough. A running node needs two more
	// passes than it has, because the pass under way may have missed the damage. The flag --spare
	// (r.Spare) keeps one node from ever being killed, so with it all nodes are treated as running.
	wanted := map[*cluster.Node]float64{}
	for _, n := range fault.nodes {
		if fault.Variant == schedule.Down && !r.Spare {
			wanted[n] = passesAfterRestart
			continue
		}

		err := r.eventually(
			ctx,
			judgeHealing,
			fmt.Sprintf("node %d has metrics", n.ID),
			func(ctx context.Context) error {
				passes, err := n.Metric(ctx, scrubPasses)
				wanted[n] = passes + passesWhileRunning
				return errors.Join(err, r.restartIfDown(n))
			},
		)
		if err != nil {
			return err
		}
	}

	if err := r.awaitScrubs(ctx, wanted); err != nil {
		return err
	}
	return r.awaitHealing(ctx)
}

// recordsPerReplica is how many records damageAll damages in each replica's file.
const recordsPerReplica = 3

// damageAll flips bits in every replica of the large keyspace, in different records at each
// replica. No file is intact then, but every record is intact somewhere. The keyspace must recover
// automatically, with all its values and the same hash. There are three variants:
//
//   - Running: the nodes run, and their reads see the damage.
//   - Cached: the nodes run, and their page caches still have the intact bytes.
//   - Down: the nodes are killed first, and meet the damage when they start again.
func (r *run) damageAll(ctx context.Context, fault *activeFault) error {
	fault.nodes = r.bulkReplicas()
	before, err := r.hashBulk(ctx, fault.nodes[0])
	if err != nil {
		return err
	}
	if fault.Variant == schedule.Down {
		cluster.Kill(r.killable(fault.nodes)...)
	}

	if err := r.corruptRecords(fault); err != nil {
		return err
	}
	fault.afterStep = func(ctx context.Context) error {
		return r.checkRepairOfAll(ctx, fault, before)
	}
	return r.restartLater(ctx, fault)
}

// checkRepairOfAll checks that the large keyspace recovers from damageAll. before is the hash that
// it had before the damage.
func (r *run) checkRepairOfAll(ctx context.Context, fault *activeFault, before uint32) error {
	// In this variant, clients meet the damage before the scrub does.
	if fault.Variant == schedule.Running {
		if err := r.checkBulkEverywhere(ctx, judgeRepair); err != nil {
			return err
		}
	}
	if err := r.awaitRepair(ctx, fault); err != nil {
		return err
	}

	for _, n := range fault.nodes {
		if err := n.Disk.DropCache(); err != nil {
			return err
		}
		after, err := r.hashBulk(ctx, n)
		if err != nil {
			return err
		} else if after != before {
			r.board.Reject(judgeRepair, "the hash was %x, and node %d now has %x", before, n.ID, after)
			return errRejected
		}
	}
	return r.checkBulkEverywhere(ctx, judgeRepair)
}

// corruptRecords damages recordsPerReplica records at each of the fault's nodes. It marks the fault
// noEffect if some replica had not yet written any of the chosen records to its file.
func (r *run) corruptRecords(fault *activeFault) error {
	var damages []string
	records := fault.rand.Perm(len(r.bulk.written))
	for i, n := range fault.nodes {
		earlier := len(damages)
		corrupt := n.Disk.FlipIn
		if fault.Variant == schedule.Cached {
			corrupt = n.Disk.Rot
		}
		// Each node takes its own part of the shuffled records, so no record is damaged twice.
		for _, record := range records[i*recordsPerReplica:][:recordsPerReplica] {
			if _, err := corrupt(disk.Keyspace, bulkValue(record)); err == nil {
				damages = append(damages, fmt.Sprintf("%s at node %d", bulkKey(record), n.ID))
			} else if !errors.Is(err, disk.ErrNoFile) {
				return err
			}
		}
		fault.noEffect = fault.noEffect || len(damages) == earlier
	}
	fault.detail = strings.Join(damages, ", ")
	return nil
}

// hashBulk returns a node's hash of the large keyspace at its last acknowledged write.
func (r *run) hashBulk(ctx context.Context, n *cluster.Node) (hash uint32, _ error) {
	err := r.eventually(
		ctx,
		judgeRepair,
		fmt.Sprintf("node %d hashes the large keyspace", n.ID),
		func(ctx context.Context) error {
			return callNode(ctx, n, bulkName, bulkTimeout, func(ctx context.Context, conn *grpc.ClientConn) error {
				// The hash depends on the last compaction. A linearizable read makes sure that this
				// replica has applied it.
				_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: bulkKey(0), CountOnly: true})
				if err != nil {
					return err
				}
				response, err := pb.NewMaintenanceClient(conn).HashKV(ctx, &pb.HashKVRequest{
					Revision: slices.Max(r.bulk.written),
				})
				hash = response.GetHash()
				return err
			})
		},
	)
	return hash, err
}
