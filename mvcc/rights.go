package mvcc

import (
	"bytes"
	"cmp"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/ownfield"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// caller is the part of a draft that knows on whose behalf the current request runs.
//
// Rights are checked against the same draft that the request then reads or changes, so no change of
// rights can come between the two. They follow from what the request says, and from the keys of the
// leases that it names. The zero value may do everything.
type caller struct {
	limited bool   // Auth is on, and the caller is neither the owner nor has the role root
	name    string // of a limited caller
	user    []byte // the caller's encoded state.User, or nil if there is no such user

	// The interval and the lease that were last found to be allowed. They save lookups for the next
	// key of a transaction or a lease.
	allowed [2]interval // by access
	lease   int64
}

// readableInterval is an interval that a user may read at one Auth revision. A machine caches the
// last one that a query has found, because the seek is a tenth of the time of reading one key, and
// most keyspaces have one busy user. Commands never use the cache: their seeks count as work, which
// must be the same on all replicas.
type readableInterval struct {
	revision uint64
	user     string
	interval
}

// maxReadable bounds the bytes of the keys in a readableInterval.
const maxReadable = 1 << 10

// identify sets d.caller for a request. It refuses a caller who may do nothing, such as one whose
// login has ended with a new password. The server has checked password and token before, and the
// permit functions below then check the rights.
func (d *draft) identify(op mvccwire.Op, message []byte) error {
	d.caller = caller{}

	// Until the first change of users or roles, a node of version 0.2 may be a member. It would
	// pass on a caller field that a client has written, and apply the command without checking that
	// field. All replicas must decide alike, so ignore the field here too.
	if d.Auth.Revision == 0 && !d.isQuery && op != mvccwire.OpAuth {
		return nil
	}

	// The node that took the request has added the caller. A request without one is the owner's,
	// who may do everything. claimed.Login is the Auth revision of a login by password, and else 0.
	claimed, _, found := mvccwire.CutCaller(message)
	switch {
	case !found:
		return nil
	case op == mvccwire.OpCredentials ||
		op == mvccwire.OpSetQuota ||
		op == mvccwire.OpLeaseExpire ||
		op == mvccwire.OpRetire,
		op == mvccwire.OpLink || op == mvccwire.OpReplay || op == mvccwire.OpRecover:
		return mvccwire.ErrPermissionDenied // these ops are for the owner only
	case !d.Auth.Enabled && !claimed.NeedsAuth:
		// With Auth off, everybody may do everything, except a caller who is admitted only as a
		// user.
		return nil
	case claimed.Login != 0 && (claimed.User == "" || !d.Auth.Enabled):
		return mvccwire.ErrInvalidAuthToken
	case claimed.User == "" && d.Auth.Enabled && op == mvccwire.OpAuth:
		d.caller.limited = true // it may ask whether Auth is on
		return nil
	case claimed.User == "":
		return mvccwire.ErrUserEmpty
	case !d.Auth.Enabled:
		return mvccwire.ErrInvalidAuthToken
	}

	// Pick the two fields out of the encoded user. Decoding all of it would allocate.
	user := d.get(userKey(d.key[:0], claimed.User))
	isRoot := false
	since := d.Auth.EnabledAt
	for f := (mvccwire.Fields{Rest: user}); f.Next(); {
		isRoot = isRoot || f.Number == state.UserRoleField && string(f.Bytes) == state.Root
		if f.Number == state.UserSinceField {
			since = max(since, uint64(f.Int))
		}
	}

	// A login names its Auth revision. It is invalid if it is older than the user's password. It is
	// also refused if it is newer than this replica's state, where the name may still be
	// somebody else's.
	if claimed.Login != 0 && (user == nil || claimed.Login < since || claimed.Login > d.Auth.Revision) {
		return mvccwire.ErrInvalidAuthToken
	}
	d.caller = caller{limited: !isRoot, name: claimed.User, user: user}
	d.work = 0
	return nil
}

// roles yields the names of the caller's roles.
func (c *caller) roles(yield func([]byte) bool) {
	for f := (mvccwire.Fields{Rest: c.user}); f.Next(); {
		if f.Number == state.UserRoleField && !yield(f.Bytes) {
			return
		}
	}
}

func (c *caller) hasRole(name string) bool {
	for role := range c.roles {
		if string(role) == name {
			return true
		}
	}
	return false
}

// permitAdmin refuses a caller without the role root.
func (d *draft) permitAdmin() error {
	switch c := &d.caller; {
	case !c.limited:
		return nil
	case c.name == "":
		return mvccwire.ErrUserEmpty
	case c.user == nil:
		return mvccwire.ErrUserNotFound
	}
	return mvccwire.ErrPermissionDenied
}

// allowedUntil finds a role of the caller that allows the access a to key, and returns the end of
// the allowed interval. The end is empty if the interval has none. The seeks count as work of a
// command, since a user may have thousands of roles.
func (d *draft) allowedUntil(a access, key []byte) ([]byte, error) {
	last := &d.caller.allowed[a]
	if last.has(key) {
		return last.end, nil
	}

	// Only a query has d.lastReadable, the machine's cache.
	usesCache := d.lastReadable != nil && a == reading
	if usesCache {
		r := d.lastReadable.Load()
		if r != nil && r.revision == d.Auth.Revision && r.user == d.caller.name && r.has(key) {
			return r.end, nil
		}
	}

	for role := range d.caller.roles {
		d.step()
		d.work += lookupSteps
		if d.exhausted() && !d.isQuery {
			return nil, mvccwire.ErrTooMuchWork
		}
		*last = d.intervalAt(role, a, key)
		if last.begin != nil {
			if usesCache && len(last.begin)+len(last.end) <= maxReadable {
				d.lastReadable.Store(&readableInterval{
					revision: d.Auth.Revision,
					user:     d.caller.name,
					interval: interval{bytes.Clone(last.begin), bytes.Clone(last.end)},
				})
			}
			return last.end, nil
		}
	}
	return nil, mvccwire.ErrPermissionDenied
}

// permit refuses an access unless the caller's roles together allow it for every key that s could
// hold. A range that ends before it begins holds none, and needs the right to its first key.
func (d *draft) permit(a access, s span) error {
	// Step from one allowed interval to the next, until one reaches the end of s.
	for key := s.key; d.caller.limited; {
		end, err := d.allowedUntil(a, key)
		// An interval without an end covers the rest. A span that ends at "\x00" has no end itself,
		// so only such an interval can cover it.
		if err != nil || len(end) == 0 || string(s.end) != "\x00" && bytes.Compare(end, s.end) >= 0 {
			return err
		}
		key = end
	}
	return nil
}

// permitLease refuses unless the caller has the access a to every key of a lease. It checks one
// key, and then skips to the end of the allowed interval that holds that key.
func (d *draft) permitLease(a access, id int64) (err error) {
	// next is the key at which to go on. It is nil once no key of the lease remains unchecked.
	for next := []byte{}; d.caller.limited && id != 0 && next != nil && err == nil; {
		first := next
		next = nil
		d.work += lookupSteps
		d.eachAttached(id, first, func(key []byte) bool {
			next, err = d.allowedUntil(a, key)
			if len(next) == 0 {
				next = nil
			}
			return false
		})
	}
	return err
}

// permitPut also requires the right to write the other keys of the put's lease, as etcd does.
// Renewing or revoking a lease takes rights to all its keys, so a user who could attach a key to a
// foreign lease would lock its owner out.
func (d *draft) permitPut(p *putRequest) error {
	err := d.permit(writing, span{key: p.key})
	if err == nil && p.lease != d.caller.lease {
		err = d.permitLease(writing, p.lease)
		d.caller.lease = p.lease
	}
	if err == nil && p.withPrev {
		err = d.permit(reading, span{key: p.key})
	}
	return err
}

func (d *draft) permitDelete(r *deleteRequest) error {
	err := d.permit(writing, r.span)
	if err == nil && r.withPrev {
		err = d.permit(reading, r.span)
	}
	return err
}

// permitTxn checks both branches at every depth, whichever will run.
func (d *draft) permitTxn(t *txnRequest) (err error) {
	if !d.caller.limited {
		return nil
	}
	for i := range t.compares {
		if err := d.permit(reading, t.compares[i].span); err != nil {
			return err
		}
	}

	for _, op := range slices.Concat(t.branches[:]...) {
		switch op := op.(type) {
		case *rangeRequest:
			err = d.permit(reading, op.span)
		case *putRequest:
			err = d.permitPut(op)
		case *deleteRequest:
			err = d.permitDelete(op)
		case *txnRequest:
			err = d.permitTxn(op)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// permitOther checks a request whose message is the numbers n. An op that is not listed here needs
// the role root.
func (d *draft) permitOther(op mvccwire.Op, n numberFields) (err error) {
	switch {
	case !d.caller.limited:
	case op == mvccwire.OpLeaseRevoke:
		return d.permitLease(writing, n[etcdfield.LeaseRevokeRequestID])
	case op == mvccwire.OpLeaseRenew || op == mvccwire.OpMayRenew:
		return d.permitLease(writing, n[etcdfield.LeaseKeepAliveRequestID])
	case op == mvccwire.OpLeaseInfo && n[etcdfield.LeaseTimeToLiveRequestKeys] != 0:
		return d.permitLease(reading, n[etcdfield.LeaseTimeToLiveRequestID])
	case op == mvccwire.OpLeases:
		d.eachLease(func(l Lease) bool {
			err = d.permitLease(reading, l.ID)
			return err == nil
		})
	case op == mvccwire.OpLeaseGrant ||
		op == mvccwire.OpLeaseInfo ||
		op == mvccwire.OpSummary ||
		op == mvccwire.OpLinkInfo:
		// Every user may do these, and list the alarms.
	case op == mvccwire.OpAlarm && n[etcdfield.AlarmRequestAction] == alarmGet:
	default:
		return d.permitAdmin()
	}
	return err
}

// answerPermit answers OpPermit.
func (d *draft) answerPermit(message []byte) error {
	var n [ownfield.PermitNeed + 1]int64
	var b [ownfield.PermitRangeEnd + 1][]byte
	err := mvccwire.Decode(message, n[:], b[:])
	s := span{b[ownfield.PermitKey], b[ownfield.PermitRangeEnd]}
	if len(s.key) == 0 {
		s.key = []byte{0} // the smallest key, as in a watch
	}

	switch mvccwire.Need(n[ownfield.PermitNeed]) {
	case mvccwire.NeedUser:
		// identify has already checked that the caller is a user.
	case mvccwire.NeedRead:
		err = cmp.Or(err, d.permit(reading, s))
	case mvccwire.NeedWrite:
		err = cmp.Or(err, d.permit(writing, s))
	case mvccwire.NeedAdmin:
		err = cmp.Or(err, d.permitAdmin())
	default:
		err = mvccwire.ErrMalformed
	}
	d.out = d.credentials().Append(d.out)
	return err
}

// answerCredentials answers OpCredentials.
func (d *draft) answerCredentials(message []byte) error {
	var b [ownfield.AskCredentialsUser + 1][]byte
	err := mvccwire.Decode(message, nil, b[:])
	c := d.credentials()
	if u, found := d.user(string(b[ownfield.AskCredentialsUser])); found {
		c.Found = true
		c.Hash = u.Hash
		c.NoPassword = u.NoPassword
	}
	d.out = c.Append(d.out)
	return err
}

// credentials returns the Credentials with only the fields that are about the keyspace, and about
// no user.
func (d *draft) credentials() mvccwire.Credentials {
	c := mvccwire.Credentials{
		Enabled:  d.Auth.Enabled,
		Revision: d.authRevision(),
		HasUsers: d.Auth.Enabled,
	}
	if !c.HasUsers && d.authBytes > 0 {
		d.eachEntry(tableUsers, "", func(_, _ []byte) bool {
			c.HasUsers = true
			return false
		})
	}
	return c
}
