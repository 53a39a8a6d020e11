package keyspaces

import (
	"runtime"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/fair"
	"flotilla/mvcc"
	"flotilla/server/internal/activity"
	"flotilla/server/internal/pace"
)

// These constants divide a node's memory. Clients and their requests may hold three eighths of it
// (budgetEighths), and the deadlines of leases a sixteenth (leaseMemoryDivisor). The store of
// keyspaces takes up to three sixteenths for its caches and recent changes. The rest is for the
// logs, the transport, the garbage that builds up between two runs of Go's collector, and the extra
// memory of small keyspaces, which is an eighth of the budget at most.
const (
	budgetEighths      = 3
	leaseMemoryDivisor = 16
)

// Tenant holds the resources that a node grants to one keyspace. Memory is the keyspace's account
// in the node's memory budget. Share is its claim on the processors: while these are saturated,
// their time is divided among the active keyspaces. Meter records the keyspace's activity.
//
// It is exported for package server/etcd, and of no use to other programs.
type Tenant struct {
	Memory *budget.Account
	Share  *fair.Share
	Meter  *activity.Meter
	// bucket has the credit of the keyspace's write rate. It is used while this node leads.
	bucket *pace.Bucket
}

// tenants holds the Tenant of each keyspace, and the node's resources that they share. budget hands
// out the memory accounts, scheduler the shares of the processors, and sampler the meters.
type tenants struct {
	budget    *budget.Budget
	scheduler *fair.Scheduler
	sampler   *activity.Sampler
	byGroup   sync.Map // maps a flotilla.GroupID to its *Tenant
	// waitsOf is Node.waitsOf.
	waitsOf func(flotilla.GroupID) (peers, disk time.Duration)
}

func newTenants(memory int64) *tenants {
	return &tenants{
		budget:    budget.New(memory / 8 * budgetEighths),
		scheduler: fair.New(runtime.GOMAXPROCS(0), runtimeutil.NewCPU().Saturated),
		sampler:   activity.NewSampler(),
	}
}

// of returns the Tenant of keyspace id, and creates it on first use.
func (ts *tenants) of(id flotilla.GroupID) *Tenant {
	t, found := ts.byGroup.Load(id)
	if !found {
		t, _ = ts.byGroup.LoadOrStore(id, &Tenant{
			Memory: ts.budget.Account(),
			Share:  ts.newShare(id),
			Meter:  ts.sampler.NewMeter(),
			bucket: new(pace.Bucket),
		})
	}
	return t.(*Tenant)
}

// SetBusyWriteTime sets how long the writes of busy keyspaces should take while keyspaces compete
// for saturated processors. A longer time gives them a higher rate, and a shorter one gives quiet
// keyspaces quicker answers. The default, for which 0 stands too, follows what a write costs on
// this machine, and lies between 5 and 20 ms.
func (n *Node) SetBusyWriteTime(target time.Duration) {
	n.tenants.scheduler.SetWriteTime(max(target, 0))
}

// newShare returns the lanes of keyspace id, and tells each what its requests wait for.
func (ts *tenants) newShare(id flotilla.GroupID) *fair.Share {
	share := ts.scheduler.Share()
	share.Writes.Wait = func() time.Duration {
		peers, disk := ts.waitsOf(id)
		return peers + disk
	}
	share.Writes.Leeway = func() time.Duration {
		_, disk := ts.waitsOf(id)
		return time.Duration(leewayCommits * float64(disk))
	}
	share.Reads.Wait = func() time.Duration {
		peers, _ := ts.waitsOf(id)
		return peers
	}
	share.Lists.Wait = share.Reads.Wait
	return share
}

// forgetDeleted drops the tenants of the keyspaces that the catalog view marks as deleted. It
// visits all tenants, not only those deleted lately, because a request that was still running may
// have created a dropped tenant again. A tenant that still holds memory stays until a later call,
// so that its memory is reported.
func (ts *tenants) forgetDeleted(view *catalog.View) {
	for id, t := range ts.byGroup.Range {
		if g, _ := view.PeekGroup(id.(flotilla.GroupID)); g.Deleted && t.(*Tenant).Memory.Used() == 0 {
			ts.byGroup.Delete(id)
		}
	}
}

// meter returns the meter of a keyspace, or nil if it was never used here.
func (ts *tenants) meter(id flotilla.GroupID) *activity.Meter {
	if t, found := ts.byGroup.Load(id); found {
		return t.(*Tenant).Meter
	}
	return nil
}

// observe registers callbacks with store. They mark a keyspace as active (Share.Touch) whenever its
// local replica applies a write or changes a lease. So the scheduler counts a keyspace as active
// here even if its clients are at other nodes.
func (ts *tenants) observe(store *mvcc.Store) {
	store.Observe(mvcc.Observer{
		Advanced: func(id flotilla.GroupID, _ int64) { ts.of(id).Share.Touch() },
		Leased:   func(id flotilla.GroupID, _ mvcc.Lease) { ts.of(id).Share.Touch() },
	})
}

// Tenant returns the Tenant in which the requests of a keyspace are counted, whether the keyspace
// has a local replica or not. Work that belongs to no keyspace counts under group 0.
func (n *Node) Tenant(id flotilla.GroupID) *Tenant { return n.tenants.of(id) }
