package etcd

import (
	"sync"
	"time"

	"flotilla"
)

// A client that logs in to a keyspace gets a signed token, and sends it with its later requests.
// Signing a token and checking a signature are costly, so a node has two caches per keyspace.
// issuedTokens saves signing, and tokensInUse saves checking. tokensInUse also decides when a token
// expires. It identifies a token by its digest, which is the hash of the token's text.
const (
	// reissueFor is how long repeated logins of one user at one node get the same token. maxIssued
	// is the maximum number of users per keyspace whose token is kept for that purpose.
	reissueFor = 10 * time.Second
	maxIssued  = 64
)

// issuedTokens holds the tokens of one keyspace that this node has just signed, by user, so that
// further logins can reuse them. etcd's Go client logs in at every attempt to open a stream. With a
// new token for each login, many clients would fill tokensInUse and the other nodes' queues for
// checking signatures.
type issuedTokens struct {
	mu     sync.Mutex
	byUser map[string]token
}

// find returns the token that was issued to the user within reissueFor. authRevision is the
// keyspace's current Auth revision, which counts the changes to users and roles. A token from
// another revision is not reused.
func (i *issuedTokens) find(user string, authRevision uint64) (_ token, found bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	t, found := i.byUser[user]
	// Round(0) drops the monotonic reading, so that the age is measured by the wall clock, as other
	// nodes measure it. Abs covers a clock that was set back.
	return t, found && t.authRevision == authRevision && time.Since(t.issued.Round(0)).Abs() < reissueFor
}

// keep stores t for reuse, if there is room. Tokens are not removed one by one. Instead, a timer
// drops the whole map when reissueFor has passed since the map was created.
func (i *issuedTokens) keep(t token) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.byUser == nil {
		i.byUser = map[string]token{}
		time.AfterFunc(reissueFor, func() {
			i.mu.Lock()
			defer i.mu.Unlock()
			i.byUser = nil
		})
	}
	if len(i.byUser) < maxIssued {
		i.byUser[t.user] = t
	}
}

// tokensInUse has the tokens of one keyspace that any node has seen within tokenTTL.
//
// A token expires tokenTTL after its last use, and a client may use it at any node. So each node
// announces the uses that it sees to the other nodes (takeAnnouncements), and records theirs
// (learn).
//
// A token is verified if this node has issued it or checked its signature. It is learned if only
// other nodes have reported it. The signature of a verified token is not checked again.
//
// No token evicts another. If there is no capacity for a new token, its signature is checked with
// each request, and it expires tokenTTL after it was issued.
type tokensInUse struct {
	// verifiedQuota counts and limits the verified tokens, and learnedQuota the learned ones, so
	// neither kind can crowd out the other. Both also count towards limits for the whole node.
	verifiedQuota, learnedQuota gauge

	mu    sync.Mutex
	times map[tokenDigest]tokenTimes
	// unannounced has the tokens that were used here since they were last announced to the
	// other nodes.
	unannounced map[tokenDigest]struct{}
}

// tokenTimes holds three times of a token: when it was last used at any node, when this node last
// checked that its login is valid, and when this node last announced it.
type tokenTimes struct {
	used, checked, announced time.Time
	// learned says that only other nodes have reported the token, so its signature is unchecked.
	learned bool
}

// use reports whether a token is verified and has not expired. If so, it records a use, so that the
// token lasts for another tokenTTL.
func (u *tokensInUse) use(d tokenDigest, now time.Time) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	last, found := u.times[d]
	if !found || last.learned || now.Sub(last.used) > tokenTTL {
		return false
	}
	u.times[d] = tokenTimes{used: now, checked: last.checked, announced: last.announced}
	u.unannounced[d] = struct{}{}
	return true
}

// isLive reports whether a token was used at any node within tokenTTL.
func (u *tokensInUse) isLive(d tokenDigest) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return time.Since(u.times[d].used) <= tokenTTL
}

// dueForRecheck reports whether the caller should ask the keyspace if the token's login is still
// valid. It reports true at most once per tokenRecheck for a token.
func (u *tokensInUse) dueForRecheck(d tokenDigest, now time.Time) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	last, found := u.times[d]
	if !found || now.Sub(last.checked) < tokenRecheck {
		return false
	}
	last.checked = now
	u.times[d] = last
	return true
}

func (u *tokensInUse) forget(d tokenDigest) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.remove(d)
}

// add records a token that this node has just issued or verified.
func (u *tokensInUse) add(d tokenDigest, now time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.set(d, tokenTimes{used: now, checked: now, announced: u.times[d].announced}) {
		u.unannounced[d] = struct{}{}
	}
}

// learn records a use that another node has announced, which postpones the token's expiry. It does
// not verify the token, so this node still checks the signature when it first gets the token from
// a client.
func (u *tokensInUse) learn(use tokenUse) {
	if len(use.Digest) != len(tokenDigest{}) {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	d := tokenDigest(use.Digest)
	used := time.Now().Add(-time.Duration(use.IdleMillis) * time.Millisecond)
	if last, known := u.times[d]; used.After(last.used) {
		last.used = used
		// A token that is new to this node becomes a learned one. A known token keeps its kind.
		last.learned = last.learned || !known
		u.set(d, last)
	}
}

// set stores the times of a token. It reports false if there is no capacity for the token. u.mu
// is held.
func (u *tokensInUse) set(d tokenDigest, times tokenTimes) bool {
	if u.times == nil {
		u.times = map[tokenDigest]tokenTimes{}
		u.unannounced = map[tokenDigest]struct{}{}
		time.AfterFunc(tokenTTL/5, u.sweep)
	}

	switch last, known := u.times[d]; {
	case !known:
		if !u.quotaFor(times).take(1) {
			return false
		}
	case last.learned && !times.learned:
		// A learned token has been verified here, so move it to the other quota.
		if u.verifiedQuota.take(1) {
			u.learnedQuota.add(-1)
		} else {
			// verifiedQuota is full. The token stays a learned one, so its signature is checked
			// with each request.
			times.learned = true
		}
	}
	u.times[d] = times
	return true
}

func (u *tokensInUse) quotaFor(t tokenTimes) *gauge {
	if t.learned {
		return &u.learnedQuota
	}
	return &u.verifiedQuota
}

// remove forgets a token, if it is known. u.mu is held.
func (u *tokensInUse) remove(d tokenDigest) {
	if last, known := u.times[d]; known {
		delete(u.times, d)
		delete(u.unannounced, d)
		u.quotaFor(last).add(-1)
	}
}

// takeAnnouncements returns the uses that are due to be announced, and marks them as announced. A
// token that was announced within reannounceAfter waits for a later call. id is the
// keyspace's group.
func (u *tokensInUse) takeAnnouncements(id flotilla.GroupID) (uses []tokenUse) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for d := range u.unannounced {
		if last := u.times[d]; time.Since(last.announced) >= reannounceAfter {
			uses = append(uses, last.asUse(id, d))
			last.announced = time.Now()
			u.times[d] = last
			delete(u.unannounced, d)
		}
	}
	return uses
}

func (u *tokensInUse) isEmpty() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return len(u.times) == 0
}

// list returns the last use of every token. id is the keyspace's group.
func (u *tokensInUse) list(id flotilla.GroupID) (uses []tokenUse) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for d, last := range u.times {
		uses = append(uses, last.asUse(id, d))
	}
	return uses
}

// asUse returns the record that is sent to other nodes. It gives the last use as the milliseconds
// that have passed since, so the nodes' clocks need not agree.
func (t tokenTimes) asUse(id flotilla.GroupID, d tokenDigest) tokenUse {
	return tokenUse{id, d[:], uint32(time.Since(t.used).Milliseconds())}
}

// sweep forgets the expired tokens. It runs five times per tokenTTL for as long as any tokens are
// left. set starts it again with the next token.
func (u *tokensInUse) sweep() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for d, last := range u.times {
		if time.Since(last.used) > tokenTTL {
			u.remove(d)
		}
	}
	if len(u.times) == 0 {
		u.times, u.unannounced = nil, nil
		return
	}
	time.AfterFunc(tokenTTL/5, u.sweep)
}
