package etcd

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/testutil/peerrpctest"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
)

// countedChecks stands in for bcrypt. A password is its own hash, and waits a second for its turn.
type countedChecks struct {
	*passwordChecks
	hashes atomic.Int64
}

func (c *countedChecks) try(group flotilla.GroupID, hash, password string, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	defer cancel()
	q := passwordRequest{Group: group, Hash: []byte(hash), Password: []byte(password)}
	matches, _ := c.verify(ctx, q, checkPlan{compare: func(ctx context.Context) (bool, error) {
		if err := syncutil.Sleep(ctx, time.Second); err != nil {
			return false, err
		}
		c.hashes.Add(1)
		return hash == password, nil
	}})
	return matches
}

func TestAPasswordIsHashedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := countedChecks{passwordChecks: newPasswordChecks(t.Context())}
		var logins sync.WaitGroup
		// the login that begins the check leaves early
		logins.Go(func() { c.try(1, "right", "right", time.Second/2) })
		time.Sleep(time.Millisecond)
		for i := range 100 {
			logins.Go(func() {
				password := []string{"right", "outdated"}[i%2]
				if c.try(1, "right", password, time.Hour) != (password == "right") {
					t.Errorf("the %s password got the other's answer", password)
				}
			})
		}

		logins.Wait()
		for range 3 {
			time.Sleep(verifiedTTL - time.Second)
			if !c.try(1, "right", "right", time.Hour) || c.hashes.Load() != 2 {
				t.Errorf("%d hashes for two passwords", c.hashes.Load())
			}
		}
		if c.try(1, "changed", "right", time.Hour) {
			t.Error("a password counts after it was changed")
		}
	})
}

func TestRememberedPasswordsMakeGuessingNoCheaper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := countedChecks{passwordChecks: newPasswordChecks(t.Context())}
		c.try(1, "right", "right", time.Hour)
		for range 10 {
			c.try(1, "right", "wrong", time.Hour)
		}
		if !c.try(1, "right", "right", time.Millisecond) || c.hashes.Load() != 11 {
			t.Errorf("%d hashes, want one for each wrong password and the right one still known", c.hashes.Load())
		}
		for i := range checksPerUser {
			c.try(1, "right", fmt.Sprint(i), time.Millisecond)
		}
		if c.try(1, "right", "right", time.Millisecond) {
			t.Error("a caller who never waits for a hash has learned the password")
		}
	})
}

func TestRememberedPasswordsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := countedChecks{passwordChecks: newPasswordChecks(t.Context())}
		wantUsers := func(want int) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if counted := int(c.allVerified.amount.Load()); len(c.slots) != want || counted != want {
				t.Errorf("%d users are kept and %d counted, want %d", len(c.slots), counted, want)
			}
		}
		for i := range maxVerified + 10 {
			c.try(3, fmt.Sprint(i), "abandoned", time.Millisecond)
			go c.try(1, fmt.Sprint(i), fmt.Sprint(i), time.Hour)
		}

		time.Sleep(time.Minute)
		c.try(2, "other", "other", time.Hour)
		wantUsers(maxVerified + 1)
		time.Sleep(verifiedTTL + time.Second)
		wantUsers(0)
	})
}

func TestTheCallsForLoginsKeepTheirBytes(t *testing.T) {
	uses := tokenUses{[]tokenUse{{7, []byte{1}, 9}}}
	peerrpctest.Golden(
		t,
		passwordService,
		"etcd.password",
		passwordRequest{7, true, []byte{1}, []byte{2}, []byte{3}},
		"9507c3c40101c40102c40103",
		true,
		"c3",
	)
	peerrpctest.Golden(t, tokenAnnounceService, "etcd.tokens.used", uses, "91919307c4010109", peerrpc.None{}, "")
	peerrpctest.Golden(t, tokenListService, "etcd.tokens", 7, "07", uses, "91919307c4010109")
	peerrpctest.Golden(
		t,
		tokenGroupsService,
		"etcd.tokens.groups",
		peerrpc.None{},
		"",
		tokenGroups{[]flotilla.GroupID{7}},
		"919107",
	)
}
