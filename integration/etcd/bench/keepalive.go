package main

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const leaseSeconds = 10

// renewer is a stream of keep-alives with its leases. Etcd's client would choose by itself when to renew.
type renewer struct {
	client *clientv3.Client
	stream pb.Lease_LeaseKeepAliveClient
	cancel context.CancelFunc
	leases []clientv3.LeaseID
	turn   int
}

// renewers opens n streams, which end with ctx.
func (p pool) renewers(ctx context.Context, n int) ([]*renewer, error) {
	all := make([]*renewer, n)
	return all, inParallel(n, 8, func(i int) (err error) {
		ctx, cancel := context.WithCancel(ctx)
		all[i] = &renewer{client: p.of(i), cancel: cancel}
		all[i].stream, err = pb.NewLeaseClient(p.of(i).ActiveConnection()).LeaseKeepAlive(ctx)
		return err
	})
}

func (r *renewer) grant(ctx context.Context) error {
	granted, err := r.client.Grant(ctx, leaseSeconds)
	if err == nil {
		r.leases = append(r.leases, granted.ID)
	}
	return err
}

// renew renews the next lease and waits for the answer. A lease that has expired is an error.
func (r *renewer) renew(ctx context.Context) error {
	defer context.AfterFunc(ctx, r.cancel)() // a stream's calls have no context of their own
	id := int64(r.leases[r.turn%len(r.leases)])
	r.turn++
	if err := r.stream.Send(&pb.LeaseKeepAliveRequest{ID: id}); err != nil {
		return err
	}
	answer, err := r.stream.Recv()
	if err == nil && (answer.ID != id || answer.TTL <= 0) {
		return fmt.Errorf("the renewal of lease %x gave %d s to lease %x", id, answer.TTL, answer.ID)
	}
	return err
}

// keepAlives gives each client a lease and a stream.
func (p pool) keepAlives(ctx context.Context, clients int) (load, error) {
	all, err := p.renewers(ctx, clients)
	if err != nil {
		return load{}, err
	}
	return load{
		clients: clients,
		op:      func(ctx context.Context, client int) error { return all[client].renew(ctx) },
		// Left alone, the leases would expire while the other system is measured.
		tidy: func(ctx context.Context, client int) error {
			_, err := p.of(client).Revoke(ctx, all[client].leases[0])
			return err
		},
	}, inParallel(clients, 64, func(i int) error { return all[i].grant(ctx) })
}
