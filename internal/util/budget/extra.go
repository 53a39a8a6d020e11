package budget

// Idle clients keep their memory for as long as they like, so a few keyspaces that leak them would
// leave next to nothing for one that comes later. A small keyspace that is refused long-lived
// memory therefore gets extra memory, which lies outside the budget.
//
// Extra memory counts in its reservation and its account, but not in Budget.used or
// Budget.longLived. So it never makes the budget refuse another account.
const (
	// All accounts together may hold 1/extraPart of the budget as extra memory.
	extraPart = 8
	// An account gets extra memory while its long-lived reservations together take at most
	// 1/smallHolderPart of the budget, and at most maxSmallHolder. The latter suffices for a
	// kube-apiserver.
	smallHolderPart = 16
	maxSmallHolder  = 16 << 20
)

// takeExtra adds n bytes of extra memory to r, and reports whether it may. The caller holds the
// lock.
func (r *Reservation) takeExtra(n int64) bool {
	a, b := r.account, r.account.budget
	isSmall := a.used-a.requestBytes()+n <= min(b.Limit()/smallHolderPart, maxSmallHolder)
	if !r.purpose.isLongLived() || !isSmall || b.extra+n > b.Limit()/extraPart {
		return false
	}
	r.addWithExtra(n, n)
	return true
}
