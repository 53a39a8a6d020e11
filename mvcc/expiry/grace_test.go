package expiry

import (
	"testing"
	"time"

	"flotilla/raft/wire"
)

func TestLongLeaseEndsAlthoughLeadersKeepChanging(t *testing.T) {
	const tenure = 8 * time.Second
	q, long := New(), Lease{ID: 1, TTL: 120, Stamp: 1}
	q.Renew(1, long, 0)
	q.Renew(1, Lease{ID: 2, TTL: 15, Stamp: 2}, 0) // any leader may have renewed this one in memory
	for term := wire.Term(1); term < 10; term++ {
		now := time.Duration(term) * 3 * tenure
		q.Lead(1, term, now)
		if b, due := q.Due(now + tenure); due {
			if len(b.Leases) != 1 || b.Leases[0] != long || now+tenure < 120*time.Second {
				t.Errorf("at %v, due are %v", now+tenure, b.Leases)
			}
			return
		}
		q.Lead(1, 0, now+tenure)
	}
	t.Error("the lease never ends")
}
