package source

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/textutil"
)

// Kind names the cause of a failed call to a source.
//
// The source reports a failure as a gRPC status. classify turns that status into a Kind, mostly by
// its text. The Kind decides whether another member is tried (memberFaults), and how the failure is
// described to the operator (kindTexts).
type Kind string

// The values of Kind.
const (
	Unreachable Kind = "unreachable" // no connection, or no answer in time
	NoLeader    Kind = "no_leader"   // the member answers, but has no quorum
	// Credentials means that authentication has failed. The cause may be the files with the
	// credentials, either side's certificate, the password or the user's permissions.
	Credentials Kind = "credentials"
	// Suspended means that the operator of a flotilla cluster keeps all clients out of the
	// keyspace.
	Suspended Kind = "suspended"
	Replaced  Kind = "replaced" // another cluster answers, or the keyspace is gone
	// Unsupported means that the server cannot be followed. It is kine (an emulation of etcd), a
	// gRPC proxy, an etcd before 3.4, or no etcd at all.
	Unsupported    Kind = "unsupported"
	Compacted      Kind = "compacted"       // the revision is no longer there
	FutureRevision Kind = "future_revision" // the revision is not there yet
	TooLarge       Kind = "too_large"       // the answer exceeds the memory that may be used for it
	Corrupt        Kind = "corrupt"         // the source has raised the alarm CORRUPT
	Failed         Kind = "failed"          // anything else
)

// kindTexts has the first part of each kind's message. %s stands for " at URL", or for nothing.
var kindTexts = map[Kind]string{
	Unreachable:    "the source%s is unreachable",
	NoLeader:       "the source%s has no leader",
	Credentials:    "the credentials for the source%s do not work",
	Suspended:      "the source%s is suspended",
	Replaced:       "the source%s is not the expected cluster",
	Unsupported:    "the source%s cannot be followed",
	Compacted:      "the source%s has compacted the revision",
	FutureRevision: "the source%s has not reached the revision",
	TooLarge:       "an answer of the source%s is too large for this node's memory",
	Corrupt:        "the source%s is fenced by the alarm CORRUPT",
	Failed:         "a request to the source%s failed",
}

// memberFaults are the kinds of failure that may concern only one member of the source, so that
// another member is tried. They are in the order of rising severity. If all members fail, the most
// severe kind is reported.
var memberFaults = []Kind{Unreachable, NoLeader, Credentials, Suspended, Unsupported, Replaced}

// Error is a failed call to a source.
type Error struct {
	Kind Kind
	// Endpoint is the member's URL, or empty if the failure is not that of one member.
	Endpoint string
	// Compacted is the source's compact revision, if a compaction has ended a watch.
	Compacted int64
	Err       error
}

// Error returns the text of the kind, followed by that of Err. The latter may come from the source,
// so unprintable characters are escaped.
func (e *Error) Error() string {
	at := ""
	if e.Endpoint != "" {
		at = " at " + e.Endpoint
	}
	return fmt.Sprintf(kindTexts[e.Kind], at) + ": " + string(textutil.AppendEscaped(nil, fmt.Append(nil, e.Err), ""))
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// KindOf returns the kind of the *Error in err's chain, or "".
func KindOf(err error) Kind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return ""
}

// severity ranks an error by its place in memberFaults. It is -1 for any other error, and for nil.
func severity(err error) int { return slices.Index(memberFaults, KindOf(err)) }

func isMemberFault(err error) bool { return severity(err) >= 0 }

// refusal is a gRPC status that the source has returned. Its text lacks gRPC's prefix "rpc error:
// ...", and is cut to maxQuotedBytes.
type refusal struct{ status *status.Status }

func (r refusal) Error() string { return fmt.Sprintf("%.*s", maxQuotedBytes, r.status.Message()) }
func (r refusal) Unwrap() error { return r.status.Err() }

// statusIn returns the status of the refusal in err's chain. If there is none it returns a nil
// *Status, which has the code OK and no message.
func statusIn(err error) *status.Status {
	r, _ := errors.AsType[refusal](err)
	return r.status
}

// etcd's API tells its errors apart only by their texts. loginTexts mean that a valid login is
// missing, and deniedTexts that the user lacks the rights or does not exist. Both lists have each
// error in two forms, because some calls of older versions of etcd return an internal error ("auth:
// ...") instead of the API's.
var (
	loginTexts = []string{
		rpctypes.ErrInvalidAuthToken.Error(), rpctypes.ErrAuthOldRevision.Error(), rpctypes.ErrUserEmpty.Error(),
		"auth: invalid auth token", "auth: revision in header is old", "auth: user name is empty",
	}
	deniedTexts = []string{
		rpctypes.ErrPermissionDenied.Error(),
		rpctypes.ErrUserNotFound.Error(),
		"auth: permission denied",
		"auth: user not found",
	}
	// leaderlessTexts mean that the source has no leader. A request that is refused with one of
	// them has not entered the source's log.
	leaderlessTexts = []string{rpctypes.ErrNoLeader.Error(), flotillaNoLeader, "raft proposal dropped"}
)

const (
	// etcdPrefix begins the texts of etcd's own errors.
	etcdPrefix = "etcdserver: "
	// tooLargePrefix begins gRPC's error for an answer that exceeds the limit on a message's size.
	tooLargePrefix = "grpc: received message larger than max"
)

// A source may be a keyspace of flotilla, of any release. Through etcd's API, its errors arrive
// only as a code and a text, so they are recognized by the following parts of their texts. All
// releases keep these parts the same.
const (
	flotillaPrefix   = "flotilla: "
	flotillaNoLeader = flotillaPrefix + "no leader"
	flotillaFollower = flotillaPrefix + "the keyspace follows a source"
	// The name of the keyspace stands between these two.
	flotillaKeyspace  = flotillaPrefix + "keyspace "
	flotillaSuspended = " is suspended"
)

// classify returns the kind of failure that s reports. advice tells the operator what to do, and
// may be empty. The first case that matches wins, so specific texts come before general codes.
func classify(s *status.Status) (_ Kind, advice string) {
	switch code, text := s.Code(), s.Message(); {
	case slices.Contains(loginTexts, text):
		return Credentials, "the directory of credentials needs the files user and password, or a client certificate"
	case slices.Contains(deniedTexts, text):
		return Credentials, "the user, or the common name of the client certificate, needs the role root"
	case text == rpctypes.ErrAuthFailed.Error(), strings.HasPrefix(text, "auth: authentication failed"):
		return Credentials, "check the files user and password; spaces and quotes count as part of the password"
	case code == codes.PermissionDenied &&
		strings.HasPrefix(text, flotillaKeyspace) &&
		strings.Contains(text, flotillaSuspended):
		// The code is the same as for wrong credentials, so only the text identifies a suspension.
		return Suspended, ""
	case code == codes.Unauthenticated, code == codes.PermissionDenied:
		return Credentials, ""
	case slices.Contains(leaderlessTexts, text):
		return NoLeader, ""
	case text == rpctypes.ErrCompacted.Error():
		return Compacted, ""
	case text == rpctypes.ErrFutureRev.Error():
		return FutureRevision, ""
	case text == rpctypes.ErrCorrupt.Error():
		return Corrupt, ""
	case code == codes.NotFound && strings.HasPrefix(text, flotillaPrefix):
		return Replaced, ""
	case code == codes.ResourceExhausted && strings.HasPrefix(text, tooLargePrefix):
		return TooLarge, ""
	case strings.HasPrefix(text, flotillaFollower):
		return Unsupported, "it is a follower itself, so name its source"
	case code == codes.Unimplemented:
		return Unsupported, "name the client port of etcd 3.4 or later, or the etcd port of flotilla"
	case text == rpctypes.ErrorDesc(rpctypes.ErrGRPCNotSupportedForLearner):
		return Unreachable, "name the voting members"
	case code == codes.Unavailable, code == codes.DeadlineExceeded, code == codes.Canceled, code == codes.Internal,
		text == "context deadline exceeded", text == rpctypes.ErrNotCapable.Error(), text == "not a primary lessor":
		return Unreachable, ""
	}
	return Failed, ""
}
