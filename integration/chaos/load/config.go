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

// Node has the addresses of one member of the cluster. The member need not be running.
type Node struct {
	ID     int
	Native string // HOST:PORT of flotilla's own protocol
	Etcd   string // HOST:PORT of etcd's API
	HTTP   string // the URL of --http without a path, such as http://10.0.0.1:7480
	// EtcdTLS, if not nil, is used for this node instead of Config.EtcdTLS. It is needed for a node
	// that belongs to another cluster.
	EtcdTLS *tls.Config
}

// Workload names one kind of client.
type Workload string

// These are the workloads. In their comments, kv is flotilla's simple key-value store, whose keys
// are spread over several groups.
const (
	// Steady runs one writer for each long-lived keyspace, and SteadyKV runs one for each group of
	// kv. They measure outages: the time from the end of one successful write to the end of the
	// next shows for how long the group did not serve, to within about 100 ms. They also read, but
	// the reads are not used for that measurement.
	Steady   Workload = "steady"
	SteadyKV Workload = "steady-kv"
	// Patient writes at every node and waits for each answer, even through an election.
	Patient Workload = "patient"
	// Sleepers writes to some keyspaces only every few seconds, so that they fall asleep in
	// between. After each write it reads at every node.
	Sleepers Workload = "sleepers"
	// Rounds sends transactions, lists, watches and compactions to a new keyspace in each round. A
	// round is a short stretch of the run whose history is judged as a whole.
	Rounds Workload = "rounds"
	// KV sends reads, puts and conditional puts to kv, with new keys in each round.
	KV Workload = "kv"
	// Leases tests etcd's leases, and Locks tests its locks.
	Leases Workload = "leases"
	Locks  Workload = "locks"
	// Logins tests the logins and rights of users. It requires that every node runs version 0.3
	// or later.
	Logins Workload = "logins"
	// Epochs polls every node, and checks that its epoch never falls.
	Epochs Workload = "epochs"
	// Moving is the steady writer of a Tenant, which is a keyspace that moves between clusters. It
	// must not be listed in Config.Workloads. StartSteadyTenant starts it.
	Moving Workload = "moving"
)

// Sample describes one request that has ended.
type Sample struct {
	Begin    time.Time
	Latency  time.Duration
	Workload Workload
	// Group names the target of the request. It is the name of a keyspace, a text such as "group 3"
	// for a certain group of kv, "kv" for an unknown group of kv, or "group 0".
	Group   string
	Node    int // the id of the node that was asked; 0 if the client library chose it
	Write   bool
	Outcome history.Outcome
	Err     error
}

// Config configures a Load. It says how to reach the cluster, which workloads to run, and where to
// report the results.
type Config struct {
	// Nodes returns the current members, of which there must be at least one. It is called often
	// and concurrently. The load does not modify the result.
	Nodes func() []Node
	// NativeTLS is the TLS configuration for flotilla's own protocol. Its certificate must allow
	// administration, because the load creates and deletes its own keyspaces.
	NativeTLS *tls.Config
	// EtcdTLS is the TLS configuration for etcd's API, with a client certificate for the whole
	// cluster. If it is nil, the load uses plain text. A keyspace is chosen by the server name
	// KEYSPACE.etcd.test, so the nodes' certificates must list *.etcd.test.
	EtcdTLS *tls.Config
	// HTTP is the client for requests to Node.HTTP. It must supply a token or a certificate if the
	// nodes require one. If it is nil, a default client is used.
	HTTP *http.Client

	// Etcd says that the cluster is a real etcd, and not flotilla. It then has a single keyspace,
	// which samples call "default", and only the fields ID and Etcd of a Node are used.
	Etcd bool
	// Workloads lists the workloads to run. If it is empty, all that the cluster supports are run.
	// A real etcd supports Steady, Leases and Locks. If it has no data, it also supports Rounds as
	// the only workload, with a single round that lasts the whole run.
	Workloads []Workload
	// Rate is the number of requests per second of Rounds and KV together. The default is 100. In
	// addition, Steady and SteadyKV send each of their groups 10 writes and at least 10 reads
	// per second.
	Rate int
	// Seed determines the requests of each client. The order in which the clients' requests
	// interleave is still random.
	Seed uint64
	// Dir is the directory in which histories that fail a check are saved. It is created
	// when needed.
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
		if !slices.Contains(c.supportedWorkloads(), w) && !aloneOnEtcd {
			errs = append(errs, errors.New("this cluster does not take the workload "+string(w)))
		}
	}
	return errors.Join(errs...)
}

// supportedWorkloads returns the workloads that can run together on this cluster.
func (c Config) supportedWorkloads() []Workload {
	if c.Etcd {
		return []Workload{Steady, Leases, Locks}
	}
	return []Workload{Steady, SteadyKV, Patient, Sleepers, Rounds, KV, Leases, Locks, Logins, Epochs}
}
