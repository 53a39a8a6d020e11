package etcd

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"slices"
	"sync"
	"time"

	"flotilla"
)

const (
	// verifiedTTL is how long a password that was right is remembered after its last use.
	verifiedTTL = 5 * time.Minute
	// maxVerified bounds the number of right passwords that a node remembers for one keyspace, and
	// maxNodeVerified the number for all keyspaces. Further passwords are hashed at each login.
	maxVerified, maxNodeVerified = 1024, 1 << 14
	// checksPerUser is the number of slots that each user has for checks (see passwordChecks).
	checksPerUser = 4
)

// passwordRequest asks whether a password matches a hash. A busy node may send it to another node,
// through passwordService.
type passwordRequest struct {
	// Group is the keyspace of the login.
	Group flotilla.GroupID
	// Anonymous says that the keyspace does not know the caller's connection. The checks of such
	// callers wait in a separate queue, so that a flood of them does not delay the other callers.
	Anonymous bool
	// Name is the SHA-256 of the user name in the login. It keeps the checks of different names
	// apart even if their Hash is the same. A login of a user that does not exist is checked
	// against one stand-in hash. If the logins of such users shared checks, the timing would reveal
	// that they do not exist.
	Name           []byte
	Hash, Password []byte
}

func (q passwordRequest) queue() queueName { return queueName{q.Group, q.Anonymous} }

// checkedUser identifies the user whom a check is for. It includes the hash of the user's password,
// which each login reads from the keyspace. So once the password is changed, the checks of the old
// one are never found again.
type checkedUser struct {
	queue      queueName
	name, hash string
}

// passwordChecks saves CPU time when many clients log in as the same user. A check is one run of
// bcrypt, which is slow on purpose. Logins of one user with one password share a check while it
// runs. If the password was right, the check is then remembered: it answers further logins
// immediately, until none has used it for verifiedTTL.
//
// Sharing must not make guessing cheap. If the right password were always answered from memory, a
// guesser need not wait for bcrypt: the lack of a prompt answer would say that the guess was wrong.
// So each user has only checksPerUser slots for checks, and a new check evicts the oldest when all
// are taken. Every guess takes a slot, and gives it back only when it has been hashed. Guesses that
// wait or were abandoned thus evict the right password, which then has to be hashed like any other.
//
// A check is in one of these states:
//   - Running: shareable is true, and expiry is nil.
//   - Abandoned: it still runs, but all its logins have left. shareable is false, and mac is set.
//   - Remembered: shareable is true, and expiry is set.
//   - Closed: it can never be shared again, because it has ended without being remembered, has
//     expired, or was evicted. mac is nil. A closed check may still occupy its slot.
type passwordChecks struct {
	// ctx ends all checks, and running counts their goroutines.
	ctx     context.Context
	running sync.WaitGroup
	// key is a random key for HMACs. A check is identified by the HMAC of its password, so that the
	// password itself need not be kept. The key never leaves the process.
	key []byte

	mu sync.Mutex
	// slots has the checks of each user, with the oldest first. A user has an entry only while at
	// least one of these checks is in progress or remembered.
	slots map[checkedUser][]*passwordCheck
	// verified counts the remembered passwords of each keyspace that has any, and allVerified is
	// their sum. A gauge is a count with a limit.
	verified    map[flotilla.GroupID]*gauge
	allVerified gauge
	// underWay counts the checks that have no outcome yet.
	underWay int
}

// passwordCheck is one comparison of a password with a hash.
type passwordCheck struct {
	// mac is an HMAC of the password, by which logins find a check of the same password. It is nil
	// once the check is closed. closeCheck clears it under passwordChecks.mu.
	mac []byte
	// remote says that another node makes the comparison.
	remote bool
	cancel context.CancelFunc
	// matches and err are set when done is closed.
	done    chan struct{}
	matches bool
	err     error

	// passwordChecks.mu guards the following fields.

	// shareable says that further logins may share the check. It is false for a closed check, and
	// for one that still runs after all its logins have left.
	shareable bool
	// waiters counts the logins that wait for the outcome.
	waiters int
	// expiry is the timer that closes a remembered check. It is nil in all other states.
	expiry *time.Timer
}

// isRemembered and isClosed test for two of the states that passwordChecks lists. The caller holds
// passwordChecks.mu.
func (check *passwordCheck) isRemembered() bool { return check.expiry != nil }
func (check *passwordCheck) isClosed() bool     { return check.mac == nil }

// canServe reports whether a login whose password has the HMAC mac may share the check. The caller
// holds passwordChecks.mu.
func (check *passwordCheck) canServe(mac []byte, plan checkPlan) bool {
	mayDeadlock := plan.forPeer && check.remote && !check.isRemembered()
	return check.shareable && hmac.Equal(check.mac, mac) && !mayDeadlock
}

// comparer compares the password with the hash, for one check. Its context ends when no login waits
// for it any more. It must catch its own panics.
type comparer func(context.Context) (matches bool, _ error)

func newPasswordChecks(ctx context.Context) *passwordChecks {
	return &passwordChecks{
		ctx: ctx, key: []byte(rand.Text()), slots: map[checkedUser][]*passwordCheck{},
		verified: map[flotilla.GroupID]*gauge{}, allVerified: gauge{limit: maxNodeVerified},
	}
}

// checkPlan says how a check is made if there is none to share.
type checkPlan struct {
	compare comparer
	// remote says that compare calls another node. forPeer says that the request comes from another
	// node. A peer's request never shares a remote check that is in progress, because two nodes
	// could then wait for each other.
	remote, forPeer bool
}

// verify reports whether the password of q is right.
func (p *passwordChecks) verify(ctx context.Context, q passwordRequest, plan checkPlan) (bool, error) {
	mac := hmac.New(sha256.New, p.key)
	mac.Write(q.Hash)
	mac.Write(q.Password)
	check, err := p.join(checkedUser{q.queue(), string(q.Name), string(q.Hash)}, mac.Sum(nil), plan)
	if err != nil {
		return false, err
	}
	defer p.leave(check)
	select {
	case <-check.done:
		return check.matches, check.err
	case <-ctx.Done():
		return false, ctx.Err()
	}
}

// join returns a shareable check of this password, which it begins if there is none. The caller
// must call leave.
func (p *passwordChecks) join(user checkedUser, mac []byte, plan checkPlan) (*passwordCheck, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.ctx.Err(); err != nil {
		return nil, err
	}

	slots := p.slots[user]
	for _, check := range slots {
		if check.canServe(mac, plan) {
			check.waiters++
			if check.isRemembered() {
				check.expiry.Reset(verifiedTTL)
			}
			return check, nil
		}
	}
	// All slots are taken, so evict the oldest check.
	if len(slots) == checksPerUser {
		p.closeCheck(user, slots[0])
		slots = slices.Delete(slots, 0, 1)
	}

	ctx, cancel := context.WithCancel(p.ctx)
	check := &passwordCheck{
		mac:       mac,
		remote:    plan.remote,
		cancel:    cancel,
		done:      make(chan struct{}),
		shareable: true,
		waiters:   1,
	}
	p.slots[user] = append(slots, check)
	p.underWay++
	p.running.Go(func() {
		defer cancel()
		check.matches, check.err = plan.compare(ctx)
		p.finish(user, check)
	})
	return check, nil
}

// leave ends one login's wait for a check. When the last login leaves a check that is not
// remembered, the check is cancelled. A run of bcrypt that has begun cannot be stopped, so finish
// may still remember the password, for the client's next try.
func (p *passwordChecks) leave(check *passwordCheck) {
	p.mu.Lock()
	defer p.mu.Unlock()
	check.waiters--
	if check.waiters == 0 && !check.isRemembered() {
		check.shareable = false
		check.cancel()
	}
}

// finish publishes the outcome of a check, and remembers a password that was right.
func (p *passwordChecks) finish(user checkedUser, check *passwordCheck) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer close(check.done)
	p.underWay--
	position := slices.Index(p.slots[user], check)
	evicted := position < 0
	if evicted || check.err != nil {
		// A failed check keeps its slot, because its password was not hashed, and such a guess must
		// not be free.
		p.closeCheck(user, check)
		return
	}
	if check.matches && p.countVerified(user.queue.keyspace) {
		// Remember the right password, until no login has used it for verifiedTTL.
		check.shareable = true
		check.expiry = time.AfterFunc(verifiedTTL, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.closeCheck(user, check)
		})
		return
	}
	// The password was hashed and is not remembered, so its slot is free again.
	p.slots[user] = slices.Delete(p.slots[user], position, position+1)
	p.closeCheck(user, check)
}

// countVerified counts one more remembered password of a keyspace, if the limit allows it. p.mu
// is held.
func (p *passwordChecks) countVerified(id flotilla.GroupID) bool {
	count := cmp.Or(p.verified[id], &gauge{limit: maxVerified, parent: &p.allVerified})
	if !count.take(1) {
		return false
	}
	p.verified[id] = count
	return true
}

// closeCheck ends the sharing of a check permanently. If all of the user's checks are then closed,
// it forgets the user. p.mu is held.
func (p *passwordChecks) closeCheck(user checkedUser, check *passwordCheck) {
	id := user.queue.keyspace
	if check.isRemembered() {
		check.expiry.Stop()
		p.verified[id].add(-1)
		if p.verified[id].amount.Load() == 0 {
			delete(p.verified, id)
		}
	}
	check.shareable, check.expiry, check.mac = false, nil, nil
	if !slices.ContainsFunc(p.slots[user], func(other *passwordCheck) bool { return !other.isClosed() }) {
		delete(p.slots, user)
	}
}

// pending returns the number of checks that have no outcome yet.
func (p *passwordChecks) pending() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.underWay
}

// wait returns when all checks have ended. p.ctx must have ended before the call.
//
// join looks at p.ctx under the lock before it begins a check. pending takes that lock too. So no
// check can be added to p.running while wait is waiting for it.
func (p *passwordChecks) wait() {
	if p.pending() > 0 {
		p.running.Wait()
	}
}
