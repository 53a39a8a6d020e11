package load

import (
	"crypto/tls"
	"errors"
	"net/http"
	"slices"
	"time"

	"google.golang.org/grpc"

	"flotilla/internal/testutil/history"
)

// Node is one member of the cluster, whether it runs or not.
type Node struct {
	ID     int
	Native string // HOST:PORT of flotilla's own protocol
	Etcd   string // HOST:PORT of etcd's API
	HTTP   string // the URL of --http without a path, such as http://10.0.0.1:7480
	// EtcdTLS replaces Config.EtcdTLS for a node of another cluster.
	EtcdTLS *tls.Config
}

// Workload names one kind of client.
type Workload string

// The workloads.
const (
	// Steady is one writer for each long-lived keyspace, and SteadyKV one for each group of kv. The
	// time between the ends of two successive writes of one group that are OK is a gap in service,
	// exact to about 100 ms. Their reads say nothing of gaps.
	Steady   Workload = "steady"
	SteadyKV Workload = "steady-kv"
	// Sleepers is a write every few seconds to some keyspaces that sleep in between, each followed
	// by a read at every node.
	Sleepers Workload = "sleepers"
	// Rounds is transactions, lists, watches and compactions in a fresh keyspace for each round. A
	// round is a short stretch of the run whose history is judged as a whole.
	Rounds Workload = "rounds"
	// KV is reads, puts and conditional puts on fresh keys of kv for each round.
	KV     Workload = "kv"
	Leases Workload = "leases"
	Locks  Workload = "locks"
	// Logins needs every node to run version 0.3 or later.
	Logins Workload = "logins"
	Epochs Workload = "epochs"
	// Moving is the steady writer of a Tenant. It is not among Config.Workloads, because
	// StartSteadyTenant starts it.
	Moving Workload = "moving"
)

// Sample is one request that has ended.
type Sample struct {
	Begin    time.Time
	Latency  time.Duration
	Workload Workload
	// Group is the name of a keyspace, "group 3" for a group of kv, "kv" for any group of kv, or
	// "group 0".
	Group   string
	Node    int // the node that was asked; 0 if the client chose
	Write   bool
	Outcome history.Outcome
}

// Config says where the load goes.
type Config struct {
	// Nodes returns the current members, at least one. It is called often and concurrently, and the
	// result is not changed.
	Nodes func() []Node
	// NativeTLS is for flotilla/client. It must allow administration, because the load creates and
	// deletes its own keyspaces.
	NativeTLS *tls.Config
	// EtcdTLS holds a client certificate for the whole cluster, or is nil for plain text. A
	// keyspace is chosen by the server name KEYSPACE.etcd.test, so the nodes' certificates must
	// list *.etcd.test.
	EtcdTLS *tls.Config
	// HTTP asks Node.HTTP, with a token or certificate if the nodes want one. If it is nil, a plain
	// client does.
	HTTP *http.Client

	// Etcd says that the nodes are etcd's. There is then one keyspace, called "default" in samples,
	// and only Node.ID and Node.Etcd count.
	Etcd bool
	// Workloads are those to run; nil means all. For etcd, all is Steady, Leases and Locks. An
	// empty etcd also takes Rounds alone, as one round that lasts the whole run.
	Workloads []Workload
	// Rate is the requests per second of Rounds and KV together; 0 means 100. Each steady group
	// adds 10 writes, and 10 or more reads.
	Rate int
	// Seed decides what each client asks. The order among clients is left to chance.
	Seed uint64
	// Dir takes the histories that fail. It is made when needed.
	Dir string
	// Sample, if not nil, is called for each request that ends. It is called concurrently and must
	// not block.
	Sample func(Sample)

	// Tests use these interceptors to plant faults between the clients and the nodes.
	tamperCalls   []grpc.UnaryClientInterceptor
	tamperStreams []grpc.StreamClientInterceptor
}

func (c Config) validate() error {
	var errs []error
	if c.Nodes == nil || len(c.Nodes()) == 0 {
		errs = append(errs, errors.New("no nodes"))
	}
	if c.Dir == "" {
		errs = append(errs, errors.New("no directory for histories"))
	}
	if c.Rate < 0 {
		errs = append(errs, errors.New("a negative rate"))
	}
	if !c.Etcd && c.NativeTLS == nil {
		errs = append(errs, errors.New("no certificate for flotilla's own client"))
	}

	aloneOnEtcd := c.Etcd && slices.Equal(c.Workloads, []Workload{Rounds})
	for _, w := range c.Workloads {
		if !slices.Contains(c.possible(), w) && !aloneOnEtcd {
			errs = append(errs, errors.New("this cluster does not take the workload "+string(w)))
		}
	}
	return errors.Join(errs...)
}

// possible lists the workloads that the cluster takes together.
func (c Config) possible() []Workload {
	if c.Etcd {
		return []Workload{Steady, Leases, Locks}
	}
	return []Workload{Steady, SteadyKV, Sleepers, Rounds, KV, Leases, Locks, Logins, Epochs}
}
