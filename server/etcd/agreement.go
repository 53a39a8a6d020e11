package etcd

import (
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Several parts of a request can name a keyspace. If two of them differ, one is a mistake, and the
// node cannot tell which. A client that dials staging with the certificate of prod would delete
// prod's keys. So such a request is refused (DESIGN.md#names-and-credentials).

// These are the parts of a request that can name a keyspace, as messages call them.
const (
	byCertificate = "the certificate"
	byAuthority   = "the certificate's CA"
	byLogin       = "the login"
	byPath        = "the URL"
	byDialledHost = "the host name"
	byHostHeader  = "the request's Host header"
	byDefault     = "the node's default"
)

// naming says that one part of a request names a keyspace. Its zero value names none.
type naming struct{ by, keyspace string }

// contradicts reports whether both name a keyspace, and not the same.
func (n naming) contradicts(other naming) bool {
	return n.keyspace != "" && other.keyspace != "" && n.keyspace != other.keyspace
}

// String bounds the name, because a path or a forged token may hold any text.
func (n naming) String() string { return fmt.Sprintf("%s names %.64s", n.by, n.keyspace) }

// detailedError is one of the fixed errors of selection.go, with a text that names the keyspaces.
// A caller without a certificate must not get it.
type detailedError struct {
	kind error
	text string
}

func (e detailedError) Error() string { return e.GRPCStatus().String() }

// Is reports whether target is the fixed error.
func (e detailedError) Is(target error) bool { return target == e.kind }

// GRPCStatus makes the error a gRPC status.
func (e detailedError) GRPCStatus() *status.Status {
	return status.New(codes.PermissionDenied, "flotilla: "+e.text)
}

// disagreement returns errTwoKeyspaces with both names.
func disagreement(a, b naming) error {
	return detailedError{errTwoKeyspaces, fmt.Sprintf(
		"the request names different keyspaces: %v, but %v: correct the one that is wrong", a, b)}
}

// notTrusted returns errNotTrusted for a client that has asked for one keyspace, while the CA of
// its certificate is bound to another.
func notTrusted(asked naming, bound string) error {
	return detailedError{errNotTrusted, fmt.Sprintf(
		"this keyspace does not trust the CA of your certificate: %v, but the CA is bound to %s: "+
			"correct the one that is wrong, or see `flotilla keyspace trust`", asked, bound)}
}

// checkHosts returns an error if the dialled host or the Host header is that of another keyspace
// than the chosen one. Only a keyspace that exists or has existed counts, because any other name
// may be that of a load balancer.
func (h *hostNames) checkHosts(chosen naming) error {
	for _, host := range h.existing {
		if host.contradicts(chosen) {
			return disagreement(chosen, host)
		}
	}
	return nil
}
