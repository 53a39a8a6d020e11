package mvcc

import (
	"bytes"
	"cmp"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/ownfield"
	"flotilla/internal/format/state"
)

// caller says on whose behalf the current request runs. It is part of a draft, the working copy of
// the keyspace's state that the request reads or changes. The zero caller may do everything.
//
// Auth is etcd's system of users and roles, which a keyspace can switch on. The Auth revision
// counts the changes to it. The "owner" is whoever has full control of the keyspace without being
// one of its users, such as the node itself.
//
// A request is checked in two steps:
//  1. identify finds the caller. A request that names no caller is the owner's, and is not checked.
//     Nor is a request of a user with the role root, or while Auth is off. Every other caller is
//     "limited".
//  2. For a limited caller, a permit function checks the keys that the request names, and the keys
//     of the leases that it names. Each role allows reading and writing in some intervals of keys,
//     and the intervals of the caller's roles together must cover those keys.
//
// Both steps read the same draft as the request itself, so no change of rights can come between the
// check and the request.
//
// The lookups add to d.work, which counts the steps of a request. A command with too many steps is
// refused, so every replica must count the same number.
type caller struct {
	limited bool   // Auth is on, and the caller is neither the owner nor has the role root
	name    string // the user's name; "" for an anonymous caller
	user    []byte // the caller's encoded state.User, or nil if there is no such user

	// The intervals and the lease that were last found to be allowed. They save lookups for the
	// next key of a transaction or a lease.
	allowed      [2]interval // one for reading, one for writing
	allowedLease int64
}

// readableInterval is an interval of keys that a user may read at one Auth revision. A machine
// caches the last such interval that a query has found. That pays because the lookup takes a tenth
// as long as reading one key, and most keyspaces have one busy user. Commands never use the cache,
// because d.work would then differ between replicas.
type readableInterval struct {
	revision uint64
	user     string
	interval
}

// maxReadable bounds the bytes of the keys in a readableInterval.
const maxReadable = 1 << 10

// identify sets d.caller for a request. The server has already checked the password or the token.
// identify refuses a caller who is no longer valid, such as one who logged in before the user's
// password was changed. The permit functions below then check the rights.
func (d *draft) identify(op mvccwire.Op, message []byte) error {
	d.caller = caller{}

	// While the Auth revision is 0, users and roles have never changed, and the group may still
	// have a member of version 0.2. Such a node does not know the caller field. If a client has put
	// one into its request, the node proposes it unchanged, and applies the command without any
	// check. All replicas must decide alike, so ignore the field here too. Queries are not
	// replicated, and version 0.2 does not know OpAuth, so both are always checked.
	if d.Auth.Revision == 0 && !d.isQuery && op != mvccwire.OpAuth {
		return nil
	}

	// The node that took the request has appended the caller to the message. A request without one
	// is the owner's. For a caller who has logged in with a password, claimed.Login is the Auth
	// revision at that login. For any other it is 0.
	claimed, _, found := mvccwire.CutCaller(message)
	if !found {
		return nil
	}
	if isOwnerOnly(op) {
		return mvccwire.ErrPermissionDenied
	}
	switch {
	case !d.Auth.Enabled:
		return admitWithoutAuth(claimed)
	case claimed.User == "":
		return d.identifyAnonymous(op, claimed)
	}
	return d.identifyUser(claimed)
}

// isOwnerOnly reports whether only the owner may send op.
func isOwnerOnly(op mvccwire.Op) bool {
	switch op {
	case mvccwire.OpCredentials, mvccwire.OpSetQuota, mvccwire.OpLeaseExpire, mvccwire.OpRetire,
		mvccwire.OpLink, mvccwire.OpReplay, mvccwire.OpRecover:
		return true
	}
	return false
}

// admitWithoutAuth judges a caller while Auth is off. Everybody may then do everything, except a
// caller marked NeedsAuth. That caller is admitted only as a user, and so may do nothing.
func admitWithoutAuth(claimed mvccwire.Caller) error {
	if !claimed.NeedsAuth {
		return nil
	}
	if claimed.User == "" && claimed.Login == 0 {
		return mvccwire.ErrUserEmpty
	}
	return mvccwire.ErrInvalidAuthToken
}

// identifyAnonymous judges a caller without a name while Auth is on.
func (d *draft) identifyAnonymous(op mvccwire.Op, claimed mvccwire.Caller) error {
	// A login without a user stands for a token that is not valid.
	if claimed.Login != 0 {
		return mvccwire.ErrInvalidAuthToken
	}
	if op != mvccwire.OpAuth {
		return mvccwire.ErrUserEmpty
	}
	d.caller.limited = true // an anonymous caller may ask whether Auth is on
	return nil
}

// identifyUser sets d.caller to a named user while Auth is on.
func (d *draft) identifyUser(claimed mvccwire.Caller) error {
	// Find out whether the user has the role root. Also find since, the Auth revision from which
	// the user's logins are valid. That is the revision at which the password was set or the one at
	// which Auth was switched on, whichever is later. The fields are read one by one, because
	// decoding the whole user would allocate.
	user := d.get(userKey(d.key[:0], claimed.User))
	isRoot := false
	since := d.Auth.EnabledAt
	for f := (mvccwire.Fields{Rest: user}); f.Next(); {
		isRoot = isRoot || (f.Number == state.UserRoleField && string(f.Bytes) == state.Root)
		if f.Number == state.UserSinceField {
			since = max(since, uint64(f.Int))
		}
	}

	// A login is refused if its user is gone, or if it is too old. It is also refused if it is
	// newer than this replica's state, because in that state the name may still belong to an
	// earlier user.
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

// allowedUntil finds a role of the caller that allows the access a, reading or writing, to key. It
// returns the end of the interval in which that role allows it, which is empty if the interval is
// unbounded. The lookups count in d.work, since a user may have thousands of roles.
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
		// intervalAt returns the zero interval if the role does not allow the access.
		if last.begin != nil {
			if usesCache {
				d.cacheReadable(last)
			}
			return last.end, nil
		}
	}
	return nil, mvccwire.ErrPermissionDenied
}

// cacheReadable stores in the machine's cache that the caller may read the keys of allowed, unless
// the interval's bounds are too long.
func (d *draft) cacheReadable(allowed *interval) {
	if len(allowed.begin)+len(allowed.end) > maxReadable {
		return
	}
	d.lastReadable.Store(&readableInterval{
		revision: d.Auth.Revision,
		user:     d.caller.name,
		interval: interval{bytes.Clone(allowed.begin), bytes.Clone(allowed.end)},
	})
}

// permit returns an error unless the caller's roles together allow the access a to every possible
// key in s. A range that ends before it begins has no keys, and needs only the right to its
// first key.
func (d *draft) permit(a access, s span) error {
	if !d.caller.limited {
		return nil
	}
	// Step from one allowed interval to the next, until one reaches the end of s.
	key := s.key
	for {
		end, err := d.allowedUntil(a, key)
		if err != nil || s.endsWithin(end) {
			return err
		}
		key = end
	}
}

// endsWithin reports whether s ends within an allowed interval, given the end of that interval.
func (s span) endsWithin(intervalEnd []byte) bool {
	if len(intervalEnd) == 0 {
		return true // the interval is unbounded
	}
	if string(s.end) == "\x00" {
		return false // s is unbounded
	}
	// If s is a single key, s.end is empty, and so lies within any interval.
	return bytes.Compare(intervalEnd, s.end) >= 0
}

// permitLease returns an error unless the caller has the access a to every key of lease id. It
// checks one key, and then skips to the end of the allowed interval that holds that key. So each
// call of eachAttached looks only at the lease's first key from there on.
func (d *draft) permitLease(a access, id int64) error {
	if !d.caller.limited || id == 0 {
		return nil
	}
	from := []byte{}
	for {
		// end stays empty if the lease has no further key, or the allowed interval is unbounded.
		var end []byte
		var err error
		d.work += lookupSteps
		d.eachAttached(id, from, func(key []byte) bool {
			end, err = d.allowedUntil(a, key)
			return false
		})
		if err != nil || len(end) == 0 {
			return err
		}
		from = end
	}
}

// permitPut checks a put. Like etcd, it also requires the right to write the other keys of the
// put's lease. Renewing or revoking a lease takes rights to all its keys. So without this check,
// one user could attach a key to the lease of a second user, who could then neither renew nor
// revoke it.
func (d *draft) permitPut(p *putRequest) error {
	err := d.permit(writing, span{key: p.key})
	if err == nil && p.lease != d.caller.allowedLease {
		err = d.permitLease(writing, p.lease)
		d.caller.allowedLease = p.lease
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

// permitTxn checks a transaction's comparisons and both of its branches, including nested
// transactions. It does so regardless of which branch will run.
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

// permitOther checks a request that is not about keys, such as one about leases or alarms. Such a
// request consists of numbers, and n has them by field number. An op that is not listed here needs
// the role root.
func (d *draft) permitOther(op mvccwire.Op, n numberFields) (err error) {
	if !d.caller.limited {
		return nil
	}
	switch op {
	case mvccwire.OpLeaseGrant, mvccwire.OpSummary, mvccwire.OpLinkInfo:
		return nil // every user may send these
	case mvccwire.OpLeaseRevoke:
		return d.permitLease(writing, n[etcdfield.LeaseRevokeRequestID])
	case mvccwire.OpLeaseRenew, mvccwire.OpMayRenew:
		return d.permitLease(writing, n[etcdfield.LeaseKeepAliveRequestID])
	case mvccwire.OpLeaseInfo:
		withKeys := n[etcdfield.LeaseTimeToLiveRequestKeys] != 0
		if !withKeys {
			return nil
		}
		return d.permitLease(reading, n[etcdfield.LeaseTimeToLiveRequestID])
	case mvccwire.OpLeases:
		d.eachLease(func(l Lease) bool {
			err = d.permitLease(reading, l.ID)
			return err == nil
		})
		return err
	case mvccwire.OpAlarm:
		if n[etcdfield.AlarmRequestAction] == alarmGet {
			return nil // every user may list the alarms
		}
	}
	return d.permitAdmin()
}

// answerPermit answers OpPermit, a query with which the server asks whether the caller has a
// certain right. The returned error is the answer. n and b receive the message's numbers and byte
// strings, by field number.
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

// answerCredentials answers OpCredentials, a query with which the server gets a user's
// password hash.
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

// credentials returns Credentials in which only the fields about the whole keyspace are set, and
// none about a particular user.
func (d *draft) credentials() mvccwire.Credentials {
	c := mvccwire.Credentials{
		Enabled:  d.Auth.Enabled,
		Revision: d.authRevision(),
		HasUsers: d.Auth.Enabled,
	}
	// Auth can only be on if there is a user. Otherwise look for one, unless the size of all users
	// and roles (authBytes) is 0.
	if !c.HasUsers && d.authBytes > 0 {
		d.eachEntry(tableUsers, "", func(_, _ []byte) bool {
			c.HasUsers = true
			return false
		})
	}
	return c
}
