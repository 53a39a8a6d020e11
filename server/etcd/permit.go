package etcd

import (
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/mvcc/mvccwire"
)

// withCaller adds the identity of c's caller to a command or query. Everything that call.write and
// call.query send to a keyspace goes through it.
func (c *call) withCaller(request []byte) []byte {
	if c.caller == nil {
		return request
	}
	caller := *c.caller
	// Check again whether the caller depends on its password. The keyspace may have stopped being
	// open since its stream began.
	caller.NeedsAuth = caller.NeedsAuth || c.needsAuth(c.keyspace)
	return mvccwire.RequestAs(mvccwire.Op(request[0]), caller, request[1:])
}

// loginIsUnknown reports whether answer refuses the caller's token although this node has verified
// it. The replica may then be too far behind to know the user.
func (c *call) loginIsUnknown(answer []byte) bool {
	if c.caller == nil || c.caller.User == "" {
		return false
	}
	_, err := mvccwire.ReadAnswer(answer)
	return errors.Is(err, mvccwire.ErrInvalidAuthToken)
}

// asOwner returns a call that has all rights in k, for what the server itself must read there.
// The caller must call its releaseResponse.
func (c *call) asOwner(k *keyspace) *call {
	owner := c.withContext(c.ctx)
	owner.keyspace, owner.caller = k, nil
	return owner
}

// permit asks the keyspace whether the caller has a right. It is for calls that the server carries
// out itself, such as a watch, and that the keyspace would otherwise never see. key and end give
// the range for NeedRead. checked is false if the caller may do anything.
//
// As in etcd, a replica's own state is enough to allow a call, so that a watch needs no quorum. But
// a refusal is confirmed with the leader, since the replica may not have applied the user or the
// right yet.
func (c *call) permit(need mvccwire.Need, key, end []byte) (checked bool, _ error) {
	if c.caller == nil {
		return false, nil
	}
	query := mvccwire.Request(mvccwire.OpPermit, mvccwire.Permit(need, key, end))
	state, err := c.queryAuth(query, true)
	if isRefusalOfCaller(err) {
		latestState, latestErr := c.queryAuth(query, false)
		// If the leader cannot be asked, the replica's refusal stands.
		if latestErr == nil || isRefusalOfCaller(latestErr) || isOverload(latestErr) {
			state, err = latestState, latestErr
		}
		checked = true
	}
	// While Auth is off a token proves nothing, so an anonymous caller gets in only if the keyspace
	// is open. admittedTo checks that. It also records it, so that the call ends if the operator
	// closes the keyspace.
	if err == nil && !state.Enabled && !c.admittedTo(c.keyspace) {
		return true, c.loginNeeded()
	}
	return checked || state.Enabled, err
}

// permitLatest is permit with a linearizable read. It is for calls that must never be allowed by a
// right that was just revoked, such as a snapshot.
func (c *call) permitLatest(need mvccwire.Need) error {
	if c.caller == nil {
		return nil
	}
	_, err := c.queryAuth(mvccwire.Request(mvccwire.OpPermit, mvccwire.Permit(need, nil, nil)), false)
	return err
}

// forAdmins returns a handler that runs handle for those who have the role root, or for all while
// Auth is off.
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
	// keyRevision is the keyspace's revision, for a header.
	keyRevision int64
}

// queryAuth runs a query of OpPermit or OpCredentials. A replica of version 0.2 knows neither. If
// such a replica answers, Auth cannot have been used yet, so the result says that Auth is off.
func (c *call) queryAuth(query []byte, stale bool) (authState, error) {
	mayBeOld := c.mayHaveOldNodes()
	answer, err := answerOf(c.read(query, stale, 0))
	if mayBeOld && errors.Is(err, statusOf(mvccwire.ErrMalformed)) {
		return authState{mvccwire.Credentials{Revision: 1}, answer.Revision}, nil
	}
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
