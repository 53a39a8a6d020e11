package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// isTransient reports whether a call that has failed with err may succeed at another node, or a little later.
func isTransient(err error) bool {
	if is[*exitError](err) {
		return false
	}
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled ||
		errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests)
}

// mayBeApplied reports whether a write that has failed with err may have taken effect, or may yet. Only a refusal by the node
// proves that it has not (docs/reference/keyspaces.md#serving).
func mayBeApplied(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument, codes.NotFound, codes.OutOfRange, codes.FailedPrecondition, codes.ResourceExhausted,
		codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented:
		return false
	}
	return !errors.Is(err, rpctypes.ErrGRPCNoLeader)
}

func unknownOutcome(err error) error {
	return &exitError{
		exitUnknown, "outcome_unknown", fmt.Errorf("the write may have happened: %s", etcdMessage(err)),
		"read the key to see whether it did, before you write again",
	}
}

// etcdMessage is the text of a gRPC error without its frame.
func etcdMessage(err error) string {
	return strings.TrimPrefix(status.Convert(err).Message(), "flotilla: ")
}

// etcdFault gives a node's refusal its exit code and next step. Other errors pass unchanged.
func etcdFault(err error) error {
	if _, fromNode := status.FromError(err); !fromNode {
		return err
	}
	fault := func(code int, name, hint string) error {
		return &exitError{code, name, errors.New(etcdMessage(err)), hint}
	}
	switch code := status.Code(err); {
	case errors.Is(err, rpctypes.ErrGRPCLeaseNotFound):
		return fault(exitPrecondition, "no_lease", "it has ended, or belongs to another keyspace; for a new one: flotilla etcd lease grant TTL")
	case errors.Is(err, rpctypes.ErrGRPCCompacted):
		return fault(exitPrecondition, "compacted", "choose a later --rev")
	case errors.Is(err, rpctypes.ErrGRPCFutureRev):
		return fault(exitPrecondition, "future_revision", "choose an earlier --rev")
	case errors.Is(err, rpctypes.ErrGRPCNoSpace):
		return fault(exitUnhealthy, "no_space", "raise the quota with flotilla keyspace quota, or look at: flotilla status")
	case errors.Is(err, rpctypes.ErrGRPCUserEmpty):
		return fault(exitAuth, "forbidden", "this keyspace wants a certificate or a password; for passwords use etcdctl --user")
	case code == codes.PermissionDenied, code == codes.Unauthenticated:
		return fault(exitAuth, "forbidden", "check the certificate: flotilla cert inspect FILE")
	case code == codes.NotFound:
		return fault(exitPrecondition, "no_keyspace", "")
	case code == codes.InvalidArgument, code == codes.OutOfRange:
		return fault(exitUsage, "bad_request", "")
	case code == codes.ResourceExhausted:
		return fault(exitUnavailable, "overloaded", "")
	case code == codes.DataLoss:
		return fault(exitCorrupt, "", "look at: flotilla status")
	}
	return fault(exitInternal, "", "is this the etcd port of a node (--etcd-listen)?")
}

func (k *keyspaceClient) noSuchKey(key []byte) error {
	return &exitError{
		exitPrecondition, "not_found", fmt.Errorf("keyspace %s has no key %q", k.name, key),
		"see what there is: flotilla etcd get '' --prefix --keyspace " + k.name,
	}
}

// distrustError is why this client has refused the certificate of a node.
type distrustError struct{ error }

func allDistrusted(reasons []error) bool {
	return !slices.ContainsFunc(reasons, func(err error) bool { return !is[distrustError](err) })
}

// noNodeAnswers is the error of a call that had no effect. reasons has the last failure of each node that was tried.
func (k *keyspaceClient) noNodeAnswers(reasons []error) error {
	lines := []error{fmt.Errorf("no node could serve keyspace %s; the request has had no effect", k.name)}
	for i, err := range reasons {
		if err != nil {
			lines = append(lines, fmt.Errorf("%s: %s", k.nodes[i].addr, etcdMessage(err)))
		}
	}
	if slices.ContainsFunc(reasons, is[distrustError]) {
		return &exitError{exitAuth, "tls", errors.Join(lines...), "check --tls-dir; for nodes that run with --etcd-cert, give --etcd-ca"}
	}
	return &exitError{
		exitUnavailable, "timeout", errors.Join(lines...),
		"is a majority up, and are these the ports of --etcd-listen? one without TLS needs --etcd-endpoints http://h:p; more time: --timeout",
	}
}
