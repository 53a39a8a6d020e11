package etcd

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/admin/tenant/certauth"
)

// A caller without a certificate is not told why it is refused, because it must not learn which
// keyspaces exist. The operator needs to know, so the node logs the true reason, which the call
// keeps in its field refusalCause. Where it can, the node also logs what the operator should do, in
// the attribute "next".
//
// Anybody who reaches the port can cause refusals. So the number of lines is limited, and refusals
// never become warnings in the cluster's status.

// These constants limit the log. Time is divided into windows of length refusalWindow. In each
// window, the same reason from the same client machine (origin) is logged only once. A window has
// at most maxRefusalLines lines. One machine gets at most maxRefusalLinesOfOrigin of them, so that
// it cannot use up the lines of the others.
const (
	refusalWindow           = time.Minute
	maxRefusalLines         = 64
	maxRefusalLinesOfOrigin = 8
)

// These are causes of a refusal that are logged, but never sent to the client. A keyspace is "open"
// if it admits anonymous clients.
var (
	errNotOpen = errors.New("the keyspace is not open")
	// The text omits the keyspace's name, because what was taken for the name may be part of a
	// password.
	errLoginMismatch = errors.New("the login names a keyspace that does not exist")
)

// refusalLog decides which refusals are logged. The zero value is ready, and safe for
// concurrent use.
type refusalLog struct {
	mu sync.Mutex
	// began is the start of the present window. reasons has, for each client machine, the reasons
	// that were logged in this window, and lines is their total number.
	began   time.Time
	reasons map[netip.Prefix][]string
	lines   int
	// omitted counts the refusals that the limits have kept out of the log since the last line.
	omitted int
}

// admit reports whether a refusal is to be logged. If so, omitted is the number of refusals that
// the limits have kept out of the log since the last line. Repeats of a logged reason are not
// counted.
func (l *refusalLog) admit(from netip.Prefix, reason string) (admitted bool, omitted int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); l.reasons == nil || now.Sub(l.began) >= refusalWindow {
		l.began = now
		l.reasons = map[netip.Prefix][]string{}
		l.lines = 0
	}

	switch logged := l.reasons[from]; {
	case slices.Contains(logged, reason):
		return false, 0
	case len(logged) == maxRefusalLinesOfOrigin || l.lines == maxRefusalLines:
		l.omitted++
		return false, 0
	}

	l.reasons[from] = append(l.reasons[from], reason)
	l.lines++
	omitted, l.omitted = l.omitted, 0
	return true, omitted
}

// logRefusal logs a refused connection or call, unless the limits forbid it. next is advice for the
// operator, and may be empty.
func (l *listener) logRefusal(message string, from net.Addr, reason, next string) {
	reason = fmt.Sprintf("%.500s", reason)
	admitted, omitted := l.refusals.admit(originOfAddr(from), reason)
	if !admitted {
		return
	}
	attrs := []any{"address", from.String(), "error", reason}
	if next != "" {
		attrs = append(attrs, "next", next)
	}
	if omitted > 0 {
		attrs = append(attrs, "earlier_not_logged", omitted)
	}
	l.cfg.Logger.Warn(message, attrs...)
}

// logRefusal is called with the error with which a call has ended. If that error means that the
// client was not let into a keyspace, logRefusal logs the reason.
func (c *call) logRefusal(err error) {
	// A remoteConn stands for a call that the status page makes. Its refusals are not logged,
	// because the page shows the reason itself, and repeats the call again and again.
	if _, isPage := c.conn.raw.(remoteConn); err == nil || isPage {
		return
	}
	if reason, next := c.explainRefusal(statusOf(err)); reason != "" {
		c.conn.listener.logRefusal("etcd client refused", c.conn.raw.RemoteAddr(), reason, next)
	}
}

// explainRefusal returns the true reason why the call has failed with err, and advice for the
// operator. The reason is empty if err needs no line in the log.
//
// c.requestedKeyspace is the keyspace that the call is for, if that is known. A client may select a
// keyspace through the host name that it dials. c.hostKeyspace is then the name that it has
// selected, even if no such keyspace exists.
func (c *call) explainRefusal(err error) (reason, next string) {
	name, dialled := c.requestedKeyspace, c.dialled()
	opening := describeDialling(dialled)

	switch cause := c.refusalCause; {
	case errors.Is(cause, errNotOpen):
		return fmt.Sprintf("keyspace %s is not open, and the client has no certificate and no valid login", name),
			fmt.Sprintf("give it a certificate, or a password while Auth is on; or let anybody in with `flotilla keyspace open %s`",
				name)
	case status.Code(cause) == codes.NotFound && c.hostKeyspace != "":
		return c.explainMissingKeyspace(dialled)
	case cause != nil:
		// Report the true cause below, in place of what the client was told.
		err = cause
	case errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken), errors.Is(err, rpctypes.ErrGRPCPermissionDenied),
		!isRefusal(err):
		// These need no line. It is normal for a token to expire. A user who lacks a permission has
		// been let into the keyspace. And other errors are no refusals at all.
		return "", ""
	case errors.Is(err, rpctypes.ErrGRPCUserEmpty) && name != "":
		reason = fmt.Sprintf("keyspace %s has Auth on, and the client has not logged in", name)
		return reason, "give it a user and a password"
	}

	reason = strings.TrimPrefix(status.Convert(err).Message(), "flotilla: ")
	if name != "" {
		reason = "keyspace " + name + ": " + reason
	} else if _, hasNames := errors.AsType[detailedError](err); !hasNames && c.hostKeyspace != "" {
		reason = fmt.Sprintf("%s the keyspace %.64s: %s", opening, c.hostKeyspace, reason)
	}
	return reason, ""
}

// explainMissingKeyspace is explainRefusal for a client whose dialled host names a keyspace that
// does not exist.
func (c *call) explainMissingKeyspace(dialled string) (reason, next string) {
	opening := describeDialling(dialled)
	// If the cluster still knows the name, the keyspace was deleted.
	if certauth.IsKeyspaceName(c.server.host.View(), c.hostKeyspace) {
		reason = fmt.Sprintf("%s the deleted keyspace %.64s", opening, c.hostKeyspace)
		return reason, "restore the keyspace, or stop the client"
	}

	next = "correct the name, or create the keyspace"
	if !isMadeUpHost(dialled) {
		next = fmt.Sprintf(
			"if that is the node's own name, start it with --etcd-advertise %.100s:PORT (dev: --etcd-unsafe-host), "+
				"and such clients reach the keyspace %s; if it is a proxy's upstream, pass on the client's host; otherwise %s",
			dialled,
			DefaultKeyspace,
			next,
		)
	}
	return fmt.Sprintf("%s the keyspace %.64s, and there is no such keyspace", opening, c.hostKeyspace), next
}

// describeDialling returns the beginning of a reason, which goes on with "the keyspace NAME".
func describeDialling(dialled string) string {
	if isMadeUpHost(dialled) {
		return "the client asks for"
	}
	return fmt.Sprintf("the client dials %.100s, which names", dialled)
}

// isMadeUpHost reports whether host comes from one of flotilla's own commands, which send their
// flag --keyspace as a host name. No user has typed that name, so a message must not mention it.
func isMadeUpHost(host string) bool { return strings.HasSuffix(host, ".invalid") }
