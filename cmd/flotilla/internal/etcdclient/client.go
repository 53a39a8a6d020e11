package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// baseAttemptTimeout is how long a node has to answer before the next is tried. Each time that
	// all nodes have failed, the timeout grows by another baseAttemptTimeout, up to
	// maxAttemptTimeout. So the client still works on a slow network.
	baseAttemptTimeout = time.Second
	maxAttemptTimeout  = 5 * time.Second
	// RetryBackoff is the pause after all nodes have failed. It keeps the client from spinning
	// while they refuse connections.
	RetryBackoff = 200 * time.Millisecond
)

// Client calls one keyspace over etcd's gRPC API, at one node at a time. When that node fails, it
// goes on to the next. It is not safe for concurrent use.
//
// A write whose answer is lost may have been applied, so it must not be sent again, and the command
// must report an unknown outcome. To make that rare, every call begins with a probe: a linearizable
// read at the same node. The probe is safe to repeat, and succeeds only at a node that is up and
// reaches the keyspace's leader. So if a node or the leader was lost before the command began, only
// probes fail, and the write goes to a node that works.
type Client struct {
	// Name is the name of the keyspace.
	Name string
	// Mode is the output format of the command, such as "table" or "json".
	Mode    string
	timeout time.Duration // the value of --timeout: how long one call may try, over all nodes
	// isUndo marks the calls as those of an undo.
	isUndo bool

	nodes []*Endpoint
	// unused is Nodes.unused.
	unused []string
	// conn is the connection to the node in use, or nil.
	conn *grpc.ClientConn
	// current is the index in nodes of the node in use. failures counts the failed attempts since a
	// node last answered.
	current, failures int
	// clusterID identifies the keyspace, which etcd's API presents as a cluster. It is 0 until a
	// node has answered.
	clusterID uint64
}

// Expect makes every call fail unless the keyspace has the given cluster id, which stands for one
// group of one cluster (catalog.EtcdClusterID).
func (k *Client) Expect(clusterID uint64) { k.clusterID = clusterID }

// ExtendTimeout gives every later call d more time.
func (k *Client) ExtendTimeout(d time.Duration) { k.timeout += d }

// Method is a method of a generated client, such as pb.KVClient.Put.
type Method[Client, Request, Response any] func(Client, context.Context, Request, ...grpc.CallOption) (Response, error)

// Read calls a method that changes nothing, at one node after another until one answers or the
// timeout ends. stub makes the generated client, such as pb.NewKVClient. The type parameters are
// those of Method: the client, the request and the response.
func Read[C, Q, R any](
	ctx context.Context, k *Client, stub func(grpc.ClientConnInterface) C, method Method[C, Q, R], request Q,
) (response R, err error) {
	ctx, cancel := context.WithTimeout(ctx, k.timeout)
	defer cancel()
	err = k.atAnyNode(ctx, func(*Endpoint) (err error) {
		response, err = method(stub(k.conn), k.withHeaders(ctx), request)
		return err
	})
	return response, err
}

// Write is like Read, for a method that changes the keyspace. It goes on to another node only if
// the write was certainly not applied.
func Write[C, Q, R any](
	ctx context.Context, k *Client, stub func(grpc.ClientConnInterface) C, method Method[C, Q, R], request Q,
) (R, error) {
	// Read tries the next node after a transient error. If the write may have been applied,
	// unknownOutcome turns the error into a permanent one, so that the write is not sent again.
	once := func(client C, ctx context.Context, request Q, _ ...grpc.CallOption) (R, error) {
		response, err := method(client, ctx, request)
		if err != nil && mayBeApplied(err) {
			err = unknownOutcome(err)
		}
		return response, err
	}
	return Read(ctx, k, stub, once, request)
}

// Stream calls run, which runs a watch or a keep-alive on a connection to the node at addr. If that
// fails with a transient error, Stream calls run again for another node. It returns the first
// permanent error, or nil when ctx ends.
//
// run must call begun once its stream works. The client's timeout applies only until the first
// such call.
func (k *Client) Stream(
	ctx context.Context,
	sh *shell.Shell,
	run func(ctx context.Context, conn *grpc.ClientConn, addr string, begun func()) error,
) error {
	// streamCtx ends at the timeout, unless the stream has begun to work by then.
	streamCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(k.timeout, cancel)
	defer timeout.Stop()

	err := k.atAnyNode(streamCtx, func(n *Endpoint) error {
		worked := false
		err := run(k.withHeaders(streamCtx), k.conn, n.Addr, func() {
			worked, k.failures = true, 0
			timeout.Stop()
		})
		if errors.Is(err, io.EOF) {
			err = status.Error(codes.Unavailable, "the node ended the stream")
		}
		if worked && streamCtx.Err() == nil && IsTransient(err) {
			fmt.Fprintf(sh.Err, "lost %s: looking for a node that answers\n", n.Addr)
		}
		return err
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// atAnyNode runs call at the first node that passes the probe. After a transient error it tries the
// next nodes in turn, until ctx ends.
func (k *Client) atAnyNode(ctx context.Context, call func(*Endpoint) error) error {
	reasons := make([]error, len(k.nodes)) // the last error of each node
	for ctx.Err() == nil {
		n := k.nodes[k.current]
		err := k.probe(ctx, n)
		if err == nil {
			err = call(n)
		}
		if err == nil {
			k.failures = 0
			return nil
		}
		// Whether an undo passes a suspension depends on the node's port and version.
		othersMayAdmit := k.isUndo && isDenial(err)
		if !IsTransient(err) && !othersMayAdmit {
			return classifyError(err)
		}

		reasons[k.current] = bestReason(ctx, n, reasons[k.current], err)

		// Move to the next node. Once all nodes have failed, pause. Give up instead if the cause is
		// a certificate or a denial at every node, since that will not change.
		k.disconnect()
		k.current = (k.current + 1) % len(k.nodes)
		k.failures++
		if k.failures%len(k.nodes) == 0 {
			if k.allRefuse(reasons) {
				break
			}
			_ = syncutil.Sleep(ctx, RetryBackoff) // the loop checks ctx
		}
	}
	return k.unavailableError(reasons)
}

// bestReason chooses the error to report for the node n, whose attempt has just failed with err.
// earlier is the error of its previous attempt, or nil.
func bestReason(ctx context.Context, n *Endpoint, earlier, err error) error {
	// If this client has refused the node's certificate, the TLS check has stored the error. The
	// error from gRPC has only its text.
	if certErr := n.certErr.Load(); certErr != nil {
		return certificateError{*certErr}
	}
	// An attempt that the timeout has cut short says less than an earlier one.
	if ctx.Err() != nil && earlier != nil {
		return earlier
	}
	return err
}

// probe connects to n if need be, and makes a linearizable read there.
func (k *Client) probe(ctx context.Context, n *Endpoint) (err error) {
	if k.conn == nil {
		k.conn, err = n.Dial()
		if err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(k.withHeaders(ctx), k.AttemptTimeout())
	defer cancel()
	// Any key will do. The read only has to reach the leader.
	read := &pb.RangeRequest{Key: []byte{0}, CountOnly: true}
	r, err := pb.NewKVClient(k.conn).Range(ctx, read)
	if errors.Is(err, rpctypes.ErrGRPCCorrupt) && !k.isUndo {
		// The keyspace is fenced. It still serves some calls, such as a watch or a read of the
		// past, but none of an undo.
		read.Serializable = true
		r, err = pb.NewKVClient(k.conn).Range(ctx, read)
	}
	if err != nil {
		return err
	}

	// Refuse a keyspace that has the same name as before but another cluster id, as after a restart
	// of `flotilla dev`. The revisions and lease ids that the command has seen mean nothing there.
	id := r.GetHeader().GetClusterId()
	if k.clusterID != 0 && id != k.clusterID {
		err := fmt.Errorf("keyspace %s at %s is a different keyspace than when this command began", k.Name, n.Addr)
		return exit.Named(
			exit.Precondition,
			"other_keyspace",
			err,
			"it was created again, or the endpoints belong to several clusters",
		)
	}
	k.clusterID = id
	return nil
}

// AttemptTimeout returns how long a node has for a small request before the next is tried.
func (k *Client) AttemptTimeout() time.Duration {
	return min(baseAttemptTimeout*time.Duration(1+k.failures/len(k.nodes)), maxAttemptTimeout)
}

// disconnect closes the connection to the node in use.
func (k *Client) disconnect() {
	if k.conn != nil {
		_ = k.conn.Close() // A failed Close does not affect the result.
		k.conn = nil
	}
}

// withHeaders returns the context for k's calls. They fail at a node that knows no leader of the
// keyspace, instead of waiting for one.
func (k *Client) withHeaders(ctx context.Context) context.Context {
	if k.isUndo {
		ctx = metadata.AppendToOutgoingContext(ctx, ops.UndoHeader, "true")
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
}
