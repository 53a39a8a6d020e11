package bench

import (
	"errors"
	"fmt"
	"strings"

	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/workload"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// statusError is an error of gRPC.
type statusError interface {
	error
	GRPCStatus() *status.Status
}

// withoutGRPCFrame returns an error with the text of err, but without gRPC's "rpc error: code =
// ..." prefix. refusal is the gRPC error that err wraps.
func withoutGRPCFrame(err error, refusal statusError) error {
	return errors.New(strings.Replace(err.Error(), refusal.Error(), etcdclient.ErrorMessage(refusal), 1))
}

// classifyError gives the error that has ended a run its exit code and next step.
func (b *loadRun) classifyError(err error) error {
	refusal, refused := errors.AsType[statusError](err)
	if refused {
		err = withoutGRPCFrame(err, refusal)
	}

	// The advice names the flags of the command in use. b.noun is "etcd" for a run against an etcd,
	// and "keyspace" for one against flotilla.
	access := "--credentials"
	ports := "are these client URLs, with https:// if they have TLS?"
	if b.noun == "keyspace" {
		access = "--tls-dir and --etcd-ca"
		ports = "are these the ports of --etcd-listen? one without TLS needs --etcd-endpoints http://h:p;"
	}

	switch code := status.Code(refusal); {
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
		// The load was measured, and the error is from the check of keys and events that follows.
		return exit.Named(
			exit.Unhealthy,
			"check_incomplete",
			fmt.Errorf("the check could not be finished: %w", err),
			"",
		)
	case !refused:
		return err
	case code == codes.PermissionDenied, code == codes.Unauthenticated,
		errors.Is(refusal, rpctypes.ErrGRPCUserEmpty), errors.Is(refusal, rpctypes.ErrGRPCAuthFailed):
		return exit.Named(exit.Auth, "forbidden", err, "check "+access+"; the load reads and writes below --key-prefix")
	case code == codes.NotFound && b.noun == "keyspace" && b.temporary:
		// The run has created its keyspaces itself, through --endpoints, so the etcd endpoints
		// should know them.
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
	case errors.Is(refusal, rpctypes.ErrGRPCNoSpace):
		return exit.Named(exit.Unhealthy, "no_space", err, "lower --keys or --value-size, or raise the quota")
	case etcdclient.IsTransient(refusal), code == codes.Unimplemented:
		return exit.New(exit.Unavailable, err, "every endpoint must answer: "+ports+" for TLS, check "+access)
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
			errors.New("the answers did not keep up with the rate, so the latencies are those of a queue"),
			"lower --rate, or raise --clients if the servers have time to spare",
		)
	}
	return nil
}

// leftoverError returns an error that names the tenants whose cleanup failed, or nil if there
// are none.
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
