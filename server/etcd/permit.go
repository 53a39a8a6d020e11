package etcd

import (
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/format/mvccwire"
)

// A keyspace checks its users' rights itself, so the server passes the caller's identity along with
// each request. But some calls, such as a watch, are carried out by the server and never reach the
// keyspace's state machine. Before such a call, the server asks the keyspace whether the caller has
// the right (permit).
//
//   - c.caller is the caller's identity. It is nil for the keyspace's owner, whose rights are not
//     checked.
//   - "Auth is on" means that the keyspace checks users and roles, as after `etcdctl auth enable`.
//   - A keyspace is "open" if the operator has allowed everybody to use it.
//   - An anonymous caller has no certificate. While Auth is on, it needs a password. While Auth is
//     off, no password is checked, so it is admitted only if the keyspace is open.

// withCaller adds the identity of c's caller to an encoded command or query, whose first byte is
// its op. Everything that call.write and call.query send to a keyspace comes from it or from
// requestOf.
func (c *call) withCaller(request []byte) []byte {
	if c.caller == nil {
		return request
	}
	return c.requestOf(mvccwire.Op(request[0]), request[1:])
}

// requestOf encodes a command or query on behalf of c's caller.
func (c *call) requestOf(op mvccwire.Op, message []byte) []byte {
	if c.caller == nil {
		return mvccwire.Request(op, message)
	}
	caller := *c.caller
	// NeedsAuth tells the keyspace to refuse the caller while Auth is off. It is set for an
	// anonymous caller if the keyspace is not open. Check that again for each request, because the
	// keyspace may have stopped being open since the caller's stream began.
	caller.NeedsAuth = caller.NeedsAuth || c.needsAuth(c.keyspace)
	return mvccwire.RequestAs(op, caller, message)
}

// loginIsUnknown reports whether a replica's answer refuses the caller's token although this node
// has verified that token. The replica may then be too far behind to know the user.
func (c *call) loginIsUnknown(answer []byte) bool {
	if c.caller == nil || c.caller.User == "" {
		return false
	}
	_, err := mvccwire.ReadAnswer(answer)
	return errors.Is(err, mvccwire.ErrInvalidAuthToken)
}

// asOwner returns a copy of c that has all rights in k. The server uses it for reads of its own,
// which the client need not be allowed. The caller must call its releaseResponse.
func (c *call) asOwner(k *keyspace) *call {
	owner := c.withContext(c.ctx)
	owner.keyspace, owner.caller = k, nil
	return owner
}

// permit asks the keyspace whether the caller has the right need, and returns an error if not. key
// and end give the range for NeedRead. checked is false if no check was needed, because the caller
// is the owner or Auth is off. It means that only if the error is nil. Only mayWatch uses it, to
// skip the question for the watches that are resumed within the next positionTTL.
//
// The first query may be answered by a stale replica. As in etcd, its answer is enough to allow a
// call, so that a watch needs no quorum. But a refusal is confirmed by a second, linearizable
// query, since the replica may not have applied the user or the right yet.
func (c *call) permit(need mvccwire.Need, key, end []byte) (checked bool, _ error) {
	if c.caller == nil {
		return false, nil
	}
	query := mvccwire.Request(mvccwire.OpPermit, mvccwire.Permit(need, key, end))
	state, err := c.queryAuth(query, staleRead)
	if isRefusalOfCaller(err) {
		latestState, latestErr := c.queryAuth(query, linearizableRead)
		// Use the second result if it allows or refuses the caller. Also pass on an overload, so
		// that the client tries again. After any other error the leader could not be asked, and the
		// replica's refusal stands.
		if latestErr == nil || isRefusalOfCaller(latestErr) || isOverload(latestErr) {
			state, err = latestState, latestErr
		}
		checked = true
	}
	// While Auth is off (state.Enabled is false) a token proves nothing, so an anonymous caller is
	// admitted only if the keyspace is open. admittedTo checks that. It also marks the call, so
	// that it is ended if the keyspace stops being open.
	if err == nil && !state.Enabled && !c.admittedTo(c.keyspace) {
		return true, c.loginNeeded()
	}
	return checked || state.Enabled, err
}

// permitLatest is like permit, but always uses a linearizable read. It is for calls that must fail
// if the right was revoked a moment ago, such as a snapshot.
func (c *call) permitLatest(need mvccwire.Need) error {
	if c.caller == nil {
		return nil
	}
	_, err := c.queryAuth(mvccwire.Request(mvccwire.OpPermit, mvccwire.Permit(need, nil, nil)), linearizableRead)
	return err
}

// forAdmins wraps the handler handle, so that it runs only for callers that have the role root.
// While Auth is off, it runs for all callers.
func forAdmins(handle func(*call, []byte) (encoded, error)) func(*call, []byte) (encoded, error) {
	return func(c *call, message []byte) (encoded, error) {
		if _, err := c.permit(mvccwire.NeedAdmin, nil, nil); err != nil {
			return nil, err
		}
		return handle(c, message)
	}
}

// authState is the response to OpPermit or OpCredentials.
type authState struct {
	mvccwire.Credentials
	// keyRevision is the revision of the keyspace's keys, for the header of a response.
	// Credentials.Revision instead counts the changes of users and roles.
	keyRevision int64
}

// queryAuth runs a query of OpPermit or OpCredentials. If stale is set, a replica may answer from
// its own state, and otherwise the read is linearizable.
func (c *call) queryAuth(query []byte, stale bool) (authState, error) {
	answer, err := answerOf(c.read(query, stale, noExtraTime))
	if err != nil {
		return authState{}, err
	}
	credentials, err := mvccwire.ReadCredentials(answer.Message)
	return authState{credentials, answer.Revision}, err
}

// isRefusalOfCaller reports whether the keyspace has refused a request because of who made it.
func isRefusalOfCaller(err error) bool {
	return status.Code(err) == codes.PermissionDenied || asksForLogin(err)
}
