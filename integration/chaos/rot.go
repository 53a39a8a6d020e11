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

// rot flips a bit below the page cache of a running node. After a whole pass of its scrub the node
// is stopped and the cache emptied, and its files must be intact. That judges the disk and not a
// counter, since the node may have replaced the bytes without seeing them.
func (r *run) rot(ctx context.Context, x *activeFault) (err error) {
	n := x.nodes[0]
	var text []byte
	switch x.Variant {
	case schedule.KeyspaceFile:
		text = bulkValue(x.rand.IntN(len(r.bulk.written))) // only the scrub reads those bytes
	case schedule.CatalogFile:
		r.exits.expect(n, x, wipeAndJoin, exitCorrupt)
	}

	r.exits.recordDamage(n)
	x.onHealed = append(x.onHealed, r.load.DiskMayBeLost(n.ID))
	x.detail, err = n.Disk.Rot(fileKinds[x.Variant], text)
	x.noEffect = errors.Is(err, disk.ErrNoFile)
	if x.noEffect {
		return nil
	}

	x.afterStep = func(ctx context.Context) error {
		if err := r.awaitRepair(ctx, x); err != nil {
			return err
		}
		if err := errors.Join(r.stop(ctx, n), n.Disk.DropCache()); err != nil {
			return err
		}
		r.board.Count(judgeRot, 1)
		_, err := r.cluster.Run(ctx, "offline", "verify", "--data", n.Data)
		if err != nil && ctx.Err() == nil {
			r.board.Reject(judgeRot, "node %d is healthy after a whole scrub since %s, but: %v", n.ID, x.detail, err)
			return errRejected
		}
		return ctx.Err()
	}
	return err
}

// awaitRepair waits until each node of x has made a whole pass of its scrub since the damage, and
// the cluster has healed.
func (r *run) awaitRepair(ctx context.Context, x *activeFault) error {
	wanted := map[*cluster.Node]float64{}
	for _, n := range x.nodes {
		if x.Variant == schedule.Down && !r.Spare {
			wanted[n] = 1
			continue
		}

		err := r.eventually(
			ctx,
			judgeHealing,
			fmt.Sprintf("node %d has metrics", n.ID),
			func(ctx context.Context) error {
				passes, err := n.Metric(ctx, scrubPasses)
				wanted[n] = passes + 2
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

// recordsPerReplica is how many records damageAll spoils in each file.
const recordsPerReplica = 3

// damageAll flips bits in every replica of the large keyspace, in other records at each. No file is
// intact then, and every record is intact somewhere. The keyspace must come back by itself with all
// values and the same hash.
func (r *run) damageAll(ctx context.Context, x *activeFault) error {
	x.nodes = r.bulkReplicas()
	before, err := r.hashBulk(ctx, x.nodes[0])
	if err != nil {
		return err
	}
	if x.Variant == schedule.Down {
		cluster.Kill(slices.DeleteFunc(slices.Clone(x.nodes), func(n *cluster.Node) bool {
			return r.Spare && n.ID == r.Nodes
		})...)
	}

	if err := r.corruptRecords(x); err != nil {
		return err
	}
	x.afterStep = func(ctx context.Context) error {
		if x.Variant == schedule.Running { // here clients meet the damage before the scrub does
			if err := r.checkBulkEverywhere(ctx, judgeRepair); err != nil {
				return err
			}
		}
		if err := r.awaitRepair(ctx, x); err != nil {
			return err
		}

		for _, n := range x.nodes {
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
	return r.restartLater(ctx, x)
}

// corruptRecords marks x as noEffect if some replica had none of its records in the file yet.
func (r *run) corruptRecords(x *activeFault) error {
	var damages []string
	records := x.rand.Perm(len(r.bulk.written))
	for i, n := range x.nodes {
		corrupt, earlier := n.Disk.FlipIn, len(damages)
		if x.Variant == schedule.Cached {
			corrupt = n.Disk.Rot
		}
		for _, record := range records[i*recordsPerReplica:][:recordsPerReplica] {
			if _, err := corrupt(disk.Keyspace, bulkValue(record)); err == nil {
				damages = append(damages, fmt.Sprintf("%s at node %d", bulkKey(record), n.ID))
			} else if !errors.Is(err, disk.ErrNoFile) {
				return err
			}
		}
		x.noEffect = x.noEffect || len(damages) == earlier
	}
	x.detail = strings.Join(damages, ", ")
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
				// The hash depends on the last compaction, which a replica has applied once it
				// answers a linearizable read.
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
