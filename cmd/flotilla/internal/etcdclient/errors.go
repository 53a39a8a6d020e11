package etcdclient

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/exit"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const checkCertificate = "check the certificate: flotilla cert inspect FILE"

// IsTransient reports whether a call that has failed with err may succeed at another node, or a
// little later.
func IsTransient(err error) bool {
	// An error that already has an exit code, such as that of unknownOutcome, is final.
	if exit.HasCause[*exit.Error](err) {
		return false
	}
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled ||
		errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests)
}

// mayBeApplied reports whether a write that has failed with err may have taken effect, or may still
// do so. Only a refusal by the node proves that it has not. The refusals are the codes below, and
// the error that there is no leader (docs/reference/keyspaces.md#serving).
func mayBeApplied(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument, codes.NotFound, codes.OutOfRange, codes.FailedPrecondition, codes.ResourceExhausted,
		codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented:
		return false
	}
	return !errors.Is(err, rpctypes.ErrGRPCNoLeader)
}

// unknownOutcome returns the error for a write that has failed with err, but may have taken effect.
func unknownOutcome(err error) error {
	return exit.Named(
		exit.Unknown, "outcome_unknown", fmt.Errorf("the write may have happened: %s", ErrorMessage(err)),
		"read the key to see whether it did, before you write again",
	)
}

// ErrorMessage returns the message of a gRPC error, without gRPC's prefix or the node's.
func ErrorMessage(err error) string {
	return strings.TrimPrefix(status.Convert(err).Message(), "flotilla: ")
}

// classifyError converts a gRPC error from a node to the error with which the command exits. Other
// errors are returned unchanged.
//
// Such an error is made by exit.Named. It has an exit code, a stable name that scripts can match,
// the message, and a hint that tells the user what to do next. The name and the hint may be empty.
func classifyError(err error) error {
	if _, fromNode := status.FromError(err); !fromNode {
		return err
	}
	named := func(code int, name, hint string) error {
		return exit.Named(code, name, errors.New(ErrorMessage(err)), hint)
	}
	switch code := status.Code(err); {
	case errors.Is(err, rpctypes.ErrGRPCLeaseNotFound):
		return named(exit.Precondition, "no_lease", "it has ended, or belongs to another keyspace; for a new one: flotilla etcd lease grant TTL")
	case errors.Is(err, rpctypes.ErrGRPCCompacted):
		return named(exit.Precondition, "compacted", "choose a later --rev")
	case errors.Is(err, rpctypes.ErrGRPCFutureRev):
		return named(exit.Precondition, "future_revision", "choose an earlier --rev")
	case errors.Is(err, rpctypes.ErrGRPCNoSpace):
		return named(exit.Unhealthy, "no_space", "raise the quota with flotilla keyspace quota, or look at: flotilla status")
	case errors.Is(err, rpctypes.ErrGRPCUserEmpty):
		// A caller without credentials gets this error whether or not the keyspace exists.
		return named(exit.Auth, "forbidden",
			"the keyspace is missing, or needs a certificate or a password; for how to connect: flotilla keyspace show NAME")
	case code == codes.PermissionDenied, code == codes.Unauthenticated:
		return named(exit.Auth, "forbidden", checkCertificate)
	case code == codes.NotFound:
		return named(exit.Precondition, "no_keyspace", "")
	case code == codes.InvalidArgument, code == codes.OutOfRange:
		return named(exit.Usage, "bad_request", "")
	case code == codes.ResourceExhausted:
		return named(exit.Unavailable, "overloaded", "")
	case code == codes.DataLoss:
		return named(exit.Corrupt, "", "look at: flotilla status")
	}
	return named(exit.Internal, "", "is this the etcd port of a node (--etcd-listen)?")
}

// certificateError wraps the reason why this client has rejected the certificate of a node.
type certificateError struct{ error }

// isDenial reports whether a node has answered that the caller may not do what it has asked for.
func isDenial(err error) bool { return status.Code(err) == codes.PermissionDenied }

// withoutGuesses returns those of reasons, one for each of k.nodes, that say something about the
// cluster. Any program may listen at a guessed port, so a failure there counts only if it is a
// node's denial, or if all ports are guessed.
func (k *Client) withoutGuesses(reasons []error) (telling []error) {
	hasOnlyGuesses := len(k.unused) == 0 && !slices.ContainsFunc(k.nodes, func(n *Endpoint) bool { return !n.isGuess })
	for i, err := range reasons {
		if hasOnlyGuesses || !k.nodes[i].isGuess || isDenial(err) {
			telling = append(telling, err)
		}
	}
	return telling
}

// allRefuse reports whether every node has denied the call, or has shown a certificate that this
// client rejects.
func (k *Client) allRefuse(reasons []error) bool {
	telling := k.withoutGuesses(reasons)
	return len(telling) > 0 && !slices.ContainsFunc(telling, func(err error) bool {
		return !exit.HasCause[certificateError](err) && !isDenial(err)
	})
}

// unavailableError returns the error for a call that no node could serve, and that had no effect.
// reasons[i] is the last failure at k.nodes[i], or nil if that node was not tried.
func (k *Client) unavailableError(reasons []error) error {
	lines := []error{fmt.Errorf("no node could serve keyspace %s; the request has had no effect", k.Name)}
	for i, err := range reasons {
		if err != nil {
			lines = append(lines, fmt.Errorf("%s: %s", k.nodes[i].Addr, ErrorMessage(err)))
		}
	}
	if slices.ContainsFunc(reasons, isDenial) {
		return exit.Named(exit.Auth, "forbidden", errors.Join(lines...), checkCertificate)
	}
	if slices.ContainsFunc(k.withoutGuesses(reasons), exit.HasCause[certificateError]) {
		return exit.Named(
			exit.Auth,
			"tls",
			errors.Join(lines...),
			"check --tls-dir; for the certificate of a proxy or of --etcd-cert, give --etcd-ca and one of its names in --etcd-endpoints; "+
				"without --etcd-ca, a node shows its own",
		)
	}

	hint := "is a quorum up, and are these the ports of --etcd-listen? " +
		"one without TLS needs --etcd-endpoints http://h:p; more time: --timeout"
	if len(k.unused) > 0 {
		hint = "a node serves etcd's API without TLS; if this machine reaches that port, and the keys may be sent " +
			"in plain text, give --etcd-endpoints " + k.unused[0]
	}
	return exit.Named(exit.Unavailable, "timeout", errors.Join(lines...), hint)
}

// NoSuchKey returns the error for a key that the keyspace does not have.
func (k *Client) NoSuchKey(key []byte) error {
	return exit.Named(
		exit.Precondition, "not_found", fmt.Errorf("keyspace %s has no key %q", k.Name, key),
		"see what there is: flotilla etcd get '' --prefix --keyspace "+k.Name,
	)
}
