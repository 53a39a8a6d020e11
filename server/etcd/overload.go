package etcd

import (
	"errors"
	"net/http"
	"strings"

	gateway "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/budget"
)

// This file chooses the codes and texts of transient failures so that clients try again. They are
// made to suit etcd's Go client, which behaves as follows:
//
//   - It repeats a read and resumes a watch after the code Unavailable, but not after
//     ResourceExhausted. So an overloaded read or watch gets Unavailable.
//   - It logs in before it opens a stream. If the login fails with any of etcd's own texts, such as
//     "etcdserver: request timed out", the client loses the code and closes its watches
//     permanently. So the texts of such failures begin with "flotilla: " instead.
//   - It also closes its watches if their stream ends with the text "etcdserver: no leader". That
//     text is changed in the same way, unless the client has asked to hear of a missing leader.
//   - It repeats no write that a server has refused. For a write, Unavailable means that the
//     outcome is unknown. So an overloaded write keeps ResourceExhausted, which tells the program
//     that it can safely send the write again.

// overloadError refuses a call for lack of a resource that others are using now.
type overloadError struct {
	code codes.Code
	text string
	// memory says that the resource is the memory budget.
	memory bool
}

// overloadStatus returns the overloadError for a call that is refused because of why.
func overloadStatus(why error) error {
	_, memory := errors.AsType[*budget.Error](why)
	return overloadError{code: codes.ResourceExhausted, text: "flotilla: " + why.Error(), memory: memory}
}

func (e overloadError) Error() string { return e.GRPCStatus().String() }

// GRPCStatus makes the error a gRPC status.
func (e overloadError) GRPCStatus() *status.Status { return status.New(e.code, e.text) }

// httpStatusOf returns the HTTP status for the gRPC status err. An overload becomes 429, whatever
// its gRPC code, because HTTP clients try again after that status.
func httpStatusOf(err error) int {
	if isOverload(err) {
		return http.StatusTooManyRequests
	}
	return gateway.HTTPStatusFromCode(status.Code(err))
}

// isOverload reports whether the gRPC status err refuses a call that may succeed when the node is
// less busy.
func isOverload(err error) bool {
	_, overloaded := errors.AsType[overloadError](err)
	return overloaded || errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests)
}

// repeatable reports whether a client can call m again without knowing the outcome of its last
// call. That holds for streams and for methods that do not write. Two flags mark a method that may
// write: m.writes, and m.needsSlot, which says that the method's writes are throttled. Both are
// tested because Txn has only the second.
func (m *method) repeatable() bool { return m.stream != nil || (!m.writes && !m.needsSlot) }

// withoutEtcdPrefix returns the message of s in a form that etcd's client does not take for one of
// etcd's own texts.
func withoutEtcdPrefix(s *status.Status) string {
	return strings.Replace(s.Message(), etcdPrefix, "flotilla: ", 1)
}

// forClient returns the error that the client gets if a call of m ends with the gRPC status err. It
// applies the rules at the top of this file. needsLeader says that the client has asked to be told
// of a missing leader.
func (m *method) forClient(err error, needsLeader bool) error {
	if err == nil || !m.repeatable() {
		return err
	}
	s := status.Convert(err)
	text := withoutEtcdPrefix(s)
	if isOverload(err) {
		return overloadError{code: codes.Unavailable, text: text}
	}
	if s.Code() == codes.Unavailable && m.textClosesWatches(err, needsLeader) {
		return status.Error(codes.Unavailable, text)
	}
	return err
}

// textClosesWatches reports whether etcd's text for err, a transient failure of m, must be changed
// because it would make the client close its watches.
func (m *method) textClosesWatches(err error, needsLeader bool) bool {
	noLeader := errors.Is(err, rpctypes.ErrGRPCNoLeader)
	if needsLeader && noLeader {
		// The client has asked to hear of a missing leader.
		return false
	}
	switch m.name {
	case pb.Auth_Authenticate_FullMethodName:
		return true
	case pb.Watch_Watch_FullMethodName:
		return noLeader
	}
	return false
}
