package moving

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A listing describes one part of a store in lines that are the same for equal stores. Listings use
// only etcd's client, so they share no code with keyspace compare.
type listing func(context.Context, *clientv3.Client) ([]string, error)

// requireEqual checks the keys, hash, leases and users of every running node of the target. The
// source must have no writers. It returns the revision that it has checked.
func (w *migration) requireEqual() int64 {
	w.t.Helper()
	revision := w.awaitRevision()
	w.requireSame("keys", keysAt(revision))
	w.requireSame("hashes", hashAt(revision))
	w.requireSame("leases", listLeases)
	w.requireSame("users", listUsers)
	return revision
}

// requireSame waits until each running node of the target lists what the source does. It has to
// wait because a link polls for leases, users and compactions.
func (w *migration) requireSame(what string, list listing) {
	w.t.Helper()
	source := w.source.client(w.source.leader())
	defer source.Close()
	var want []string
	for _, m := range w.target.running() {
		target := w.target.client(m)
		w.within(rig.Timeout/2, fmt.Sprintf("equal %s at node %d", what, m.ID), func(context.Context) error {
			ctx := w.boundedContext()
			got, err := list(ctx, target)
			if err != nil || want != nil && slices.Equal(got, want) {
				return err
			}
			want, err = list(ctx, source)
			if err != nil {
				return fmt.Errorf("at the source: %w", err)
			}
			return firstDifference(got, want)
		})
		_ = target.Close()
	}
}

func firstDifference(got, want []string) error {
	for len(got) > 0 && len(want) > 0 && got[0] == want[0] {
		got, want = got[1:], want[1:]
	}
	if len(got)+len(want) == 0 {
		return nil
	}
	return fmt.Errorf("found %v in place of %v", got[:min(len(got), 1)], want[:min(len(want), 1)])
}

func describePair(kv *mvccpb.KeyValue) string {
	return fmt.Sprintf("%q created %d modified %d version %d lease %x value %x",
		kv.Key, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease, sha256.Sum256(kv.Value))
}

// keysAt lists the keys at a revision, or the latest for 0.
func keysAt(revision int64) listing {
	return func(ctx context.Context, c *clientv3.Client) (lines []string, _ error) {
		for from := "\x00"; ; {
			r, err := c.Get(
				ctx,
				from,
				clientv3.WithFromKey(),
				clientv3.WithRev(revision),
				clientv3.WithLimit(1000),
				clientv3.WithSerializable(),
			)
			if err != nil {
				return nil, err
			}

			for _, kv := range r.Kvs {
				lines, from = append(lines, describePair(kv)), string(kv.Key)+"\x00"
			}
			if !r.More {
				return lines, nil
			}
		}
	}
}

// hashAt covers the whole history that is not compacted.
func hashAt(revision int64) listing {
	return func(ctx context.Context, c *clientv3.Client) ([]string, error) {
		r, err := pb.NewMaintenanceClient(c.ActiveConnection()).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
		if err != nil {
			return nil, err
		}
		return []string{fmt.Sprintf("hash %d, compacted at %d", r.Hash, max(r.CompactRevision, 0))}, nil
	}
}

// eventsOf lists what a watch delivers for the revisions from first to last, both included.
func eventsOf(first, last int64) listing {
	return func(ctx context.Context, c *clientv3.Client) (lines []string, _ error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		for r := range c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(first)) {
			if r.Err() != nil {
				return nil, r.Err()
			}
			var reached int64
			for _, e := range r.Events {
				reached = e.Kv.ModRevision
				if reached <= last {
					lines = append(lines, e.Type.String()+" "+describePair(e.Kv))
				}
			}
			if reached >= last {
				return lines, nil
			}
		}
		return nil, errors.Join(errors.New("the watch has ended"), ctx.Err())
	}
}

func listLeases(ctx context.Context, c *clientv3.Client) (lines []string, _ error) {
	all, err := c.Leases(ctx)
	if err != nil {
		return nil, err
	}
	for _, lease := range all.Leases {
		r, err := c.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
		if err != nil {
			return nil, err
		}
		slices.SortFunc(r.Keys, slices.Compare)
		lines = append(lines, fmt.Sprintf("lease %x of %d s with %q", lease.ID, r.GrantedTTL, r.Keys))
	}
	slices.Sort(lines)
	return lines, nil
}

func listUsers(ctx context.Context, c *clientv3.Client) (lines []string, _ error) {
	users, err := c.UserList(ctx)
	if err != nil {
		return nil, err
	}

	for _, user := range users.Users {
		r, err := c.UserGet(ctx, user)
		if err != nil {
			return nil, err
		}
		lines = append(lines, fmt.Sprintf("user %q with %q", user, r.Roles))
	}

	roles, err := c.RoleList(ctx)
	if err != nil {
		return nil, err
	}

	// Only versions after 3.4 show a permission for the role root, which they do not store.
	for _, role := range slices.DeleteFunc(roles.Roles, func(role string) bool { return role == "root" }) {
		r, err := c.RoleGet(ctx, role)
		if err != nil {
			return nil, err
		}
		lines = append(lines, fmt.Sprintf("role %q with %v", role, r.Perm))
	}
	return lines, nil
}

// list returns a listing of the site.
func (s *site) list(list listing) (lines []string) {
	s.t.Helper()
	s.retry("a listing", func(ctx context.Context, c *clientv3.Client) (err error) {
		lines, err = list(ctx, c)
		return err
	})
	return lines
}
