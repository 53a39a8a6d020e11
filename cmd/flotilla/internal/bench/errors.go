package bench

import (
	"errors"
	"fmt"
	"strings"

	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/workload"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// statusError is an error that carries a gRPC status.
type statusError interface {
	error
	GRPCStatus() *status.Status
}

// withoutGRPCFrame returns an error with the text of err, but without gRPC's "rpc error: code =
// ..." prefix. grpcErr is the gRPC error that err wraps.
func withoutGRPCFrame(err error, grpcErr statusError) error {
	return errors.New(strings.Replace(err.Error(), grpcErr.Error(), etcdclient.ErrorMessage(grpcErr), 1))
}

// classifyError adds an exit code and advice for the operator to the error that has ended a
// benchmark run. The arguments of exit.Named are the exit code, a name for the error that scripts
// can match, the error, and the advice.
func (b *loadRun) classifyError(err error) error {
	grpcErr, isGRPC := errors.AsType[statusError](err)
	if isGRPC {
		err = withoutGRPCFrame(err, grpcErr)
	}

	// The advice names the flags of the command in use, "bench etcd" or "bench keyspaces".
	accessFlags := "--credentials"
	portsHint := "are these client URLs, with https:// if they have TLS?"
	if b.tenantKind == "keyspace" {
		accessFlags = "--tls-dir and --etcd-ca"
		portsHint = "are these the ports of --etcd-listen? one without TLS needs --etcd-endpoints http://h:p;"
	}

	switch code := status.Code(grpcErr); {
	case errors.Is(err, workload.ErrWrong):
		return exit.Named(
			exit.Corrupt,
			"wrong_answer",
			err,
			"unless another client has changed keys below "+b.Prefix+", a server is at fault",
		)
	case errors.Is(err, workload.ErrNoQuota):
		return exit.Named(
			exit.Precondition, "max_growth", err,
			"lower --duration, --rate, --keys or --value-size, or compact the history of earlier runs; --max-growth is by default half of the free quota",
		)
	case b.result != nil && b.result.Check.Verdict == checkIncomplete:
		// The measurement itself has finished. The error comes from the check of keys and events
		// that runs after it.
		return exit.Named(
			exit.Unhealthy,
			"check_incomplete",
			fmt.Errorf("the check could not be finished: %w", err),
			"",
		)
	case !isGRPC:
		return err
	case code == codes.PermissionDenied, code == codes.Unauthenticated,
		errors.Is(grpcErr, rpctypes.ErrGRPCUserEmpty), errors.Is(grpcErr, rpctypes.ErrGRPCAuthFailed):
		return exit.Named(exit.Auth, "forbidden", err, "check "+accessFlags+"; the load reads and writes below --key-prefix")
	case code == codes.NotFound && b.tenantKind == "keyspace" && b.temporary:
		// The run has created temporary keyspaces through --endpoints. If the etcd endpoints do not
		// know them, the two flags probably name different clusters.
		return exit.Named(
			exit.Precondition,
			"no_keyspace",
			err,
			"do --endpoints and --etcd-endpoints name the same cluster?",
		)
	case code == codes.NotFound:
		return exit.Named(
			exit.Precondition,
			"no_keyspace",
			err,
			"for temporary keyspaces: flotilla bench keyspaces --count N",
		)
	case errors.Is(grpcErr, rpctypes.ErrGRPCNoSpace):
		return exit.Named(exit.Unhealthy, "no_space", err, "lower --keys or --value-size, or raise the quota")
	case etcdclient.IsTransient(grpcErr), code == codes.Unimplemented:
		return exit.New(exit.Unavailable, err, "every endpoint must answer: "+portsHint+" for TLS, check "+accessFlags)
	}
	return exit.New(exit.Precondition, err, "")
}

// failure returns an error if the run completed, but requests failed or the servers could not
// keep up.
func (r *loadResult) failure() error {
	switch {
	case r.Errors > 0:
		return exit.Named(
			exit.Unhealthy,
			"requests_failed",
			fmt.Errorf("%d requests or watches failed", r.Errors),
			"the result lists the causes",
		)
	case r.Saturated:
		return exit.Named(
			exit.Unhealthy,
			"saturated",
			errors.New("the answers did not keep up with the rate, so the latencies include time spent in a queue"),
			"lower --rate, or raise --clients if the servers have time to spare",
		)
	}
	return nil
}

// leftoverError returns an error that names the tenants whose cleanup failed, or nil if there are
// none. A tenant is a keyspace or an etcd that the run has written to. The cleanup deletes a
// temporary keyspace, and otherwise the keys below b.Prefix.
func (b *loadRun) leftoverError(cause error) *exit.Error {
	var names []string
	for _, t := range b.tenants {
		if t.needsCleanup {
			names = append(names, t.name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	if b.temporary {
		err := fmt.Errorf("temporary keyspaces may be left: %w", cause)
		return exit.Named(
			exit.Unknown,
			"left_behind",
			err,
			"remove them with: flotilla keyspace delete "+strings.Join(names, " "),
		)
	}

	err := fmt.Errorf("keys may be left in %s: %w", shell.FormatList(names), cause)
	return exit.Named(
		exit.Unknown,
		"left_behind",
		err,
		fmt.Sprintf("remove them with: etcdctl del --prefix %q", b.Prefix),
	)
}
