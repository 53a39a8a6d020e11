package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
)

const (
	// firstTimeout is how long a node has to answer before the next is tried. Each round in which all fail adds as much again, up
	// to maxTimeout, so that a slow network still gets through.
	firstTimeout = time.Second
	maxTimeout   = 5 * time.Second
	// roundPause keeps the client from spinning while all nodes refuse connections.
	roundPause = 200 * time.Millisecond
)

// keyspaceClient calls one keyspace over etcd's gRPC API, at one node at a time. It is for one goroutine.
//
// A write whose answer is lost may have been applied, so it must not be sent again. To make that rare, every call begins with a
// linearizable read at the same node. That read is safe to repeat, and succeeds only at a node that is up and reaches the
// keyspace's leader. So a node or a leader that was lost before the command began costs time, but leaves no outcome unknown.
type keyspaceClient struct {
	name    string
	mode    string
	timeout time.Duration

	credentials *pki.Credentials // nil if all nodes are plain
	etcdCAs     *x509.CertPool   // nil without --etcd-ca

	nodes []*etcdNode
	// cursor is the index of the node in use, and failures counts the nodes that have failed since one last answered.
	cursor, failures int
	// clusterID is what etcd's API calls the identity of the keyspace. It is 0 until a node has answered.
	clusterID uint64
}

// etcdMethod is a method of a generated client, such as pb.KVClient.Put.
type etcdMethod[Client, Request, Response any] func(Client, context.Context, Request, ...grpc.CallOption) (Response, error)

// etcdRead calls a method that changes nothing, at node after node until one answers or the timeout ends.
func etcdRead[C, Q, R any](
	ctx context.Context, k *keyspaceClient, stub func(grpc.ClientConnInterface) C, method etcdMethod[C, Q, R], request Q,
) (response R, err error) {
	ctx, cancel := context.WithTimeout(ctx, k.timeout)
	defer cancel()
	err = k.atAnyNode(ctx, func(n *etcdNode) (err error) {
		response, err = method(stub(n.conn), requireLeader(ctx), request)
		return err
	})
	return response, err
}

// etcdWrite is etcdRead for a method that changes the keyspace. It goes on to another node only if the write was not applied.
func etcdWrite[C, Q, R any](
	ctx context.Context, k *keyspaceClient, stub func(grpc.ClientConnInterface) C, method etcdMethod[C, Q, R], request Q,
) (R, error) {
	once := func(client C, ctx context.Context, request Q, _ ...grpc.CallOption) (R, error) {
		response, err := method(client, ctx, request)
		if err != nil && mayBeApplied(err) {
			err = unknownOutcome(err)
		}
		return response, err
	}
	return etcdRead(ctx, k, stub, once, request)
}

// stream runs a watch or a keep-alive at one node after another, until it fails for good or ctx ends, which is no error. run calls
// begun once it works. The timeout holds only until the first such call.
func (k *keyspaceClient) stream(ctx context.Context, sh *shell, run func(ctx context.Context, n *etcdNode, begun func()) error) error {
	trying, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(k.timeout, cancel)
	defer timeout.Stop()
	err := k.atAnyNode(trying, func(n *etcdNode) error {
		worked := false
		err := run(requireLeader(trying), n, func() {
			worked, k.failures = true, 0
			timeout.Stop()
		})
		if errors.Is(err, io.EOF) {
			err = status.Error(codes.Unavailable, "the node ended the stream")
		}
		if worked && trying.Err() == nil && isTransient(err) {
			fmt.Fprintf(sh.err, "lost %s: looking for a node that answers\n", n.addr)
		}
		return err
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// atAnyNode runs call at the first node that passes the probe, and again at the next ones for as long as it fails in a way that
// another node may not.
func (k *keyspaceClient) atAnyNode(ctx context.Context, call func(*etcdNode) error) error {
	reasons := make([]error, len(k.nodes)) // why each node has failed last
	for ctx.Err() == nil {
		n := k.nodes[k.cursor]
		err := k.probe(ctx, n)
		if err == nil {
			err = call(n)
		}
		if err == nil {
			k.failures = 0
			return nil
		}
		if !isTransient(err) {
			return etcdFault(err)
		}
		if distrust := n.distrust.Load(); distrust != nil {
			reasons[k.cursor] = distrustError{*distrust}
		} else if ctx.Err() == nil || reasons[k.cursor] == nil { // a try that the timeout cut short says less than the one before
			reasons[k.cursor] = err
		}
		k.hangUp()
		k.cursor = (k.cursor + 1) % len(k.nodes)
		if k.failures++; k.failures%len(k.nodes) == 0 {
			if allDistrusted(reasons) {
				break
			}
			_ = syncutil.Sleep(ctx, roundPause) // the loop looks at ctx
		}
	}
	return k.noNodeAnswers(reasons)
}

// probe connects to n if need be, and makes a linearizable read there.
func (k *keyspaceClient) probe(ctx context.Context, n *etcdNode) error {
	if n.conn == nil {
		if err := k.dial(n); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(requireLeader(ctx), k.patience())
	defer cancel()
	r, err := pb.NewKVClient(n.conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, CountOnly: true})
	if err != nil {
		return err
	}
	// Revisions and lease ids of one keyspace mean nothing in another that has taken its name, as after a restart of dev.
	id := r.GetHeader().GetClusterId()
	if k.clusterID != 0 && id != k.clusterID {
		err := fmt.Errorf("keyspace %s at %s is not the one with which this command began", k.name, n.addr)
		return &exitError{exitPrecondition, "other_keyspace", err, "it was made anew, or the endpoints belong to several clusters"}
	}
	k.clusterID = id
	return nil
}

// patience is how long a node has for a small request before the next is tried.
func (k *keyspaceClient) patience() time.Duration {
	return min(firstTimeout*time.Duration(1+k.failures/len(k.nodes)), maxTimeout)
}

// hangUp closes the connection to the node in use.
func (k *keyspaceClient) hangUp() {
	if n := k.nodes[k.cursor]; n.conn != nil {
		_ = n.conn.Close() // a socket that does not close changes no outcome
		n.conn = nil
	}
}

// requireLeader asks a node that has lost the keyspace's leader to say so, instead of waiting.
func requireLeader(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
}
