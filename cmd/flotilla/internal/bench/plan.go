package bench

import (
	"cmp"
	"crypto/rand"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/workload"
	"flotilla/internal/sys/runtimeutil"

	"github.com/urfave/cli/v2"
)

const (
	// maxRate limits the requests per second of all tenants together. One process cannot send more
	// at a steady pace.
	maxRate = 1_000_000
	// reservedFiles is the number of file descriptors that the load must leave free, for the
	// connections with which the benchmark probes the servers, reads their metrics and manages
	// keyspaces.
	reservedFiles = 32 + 2*connect.MaxParallel
)

var loadNames = []string{"put", "get", "mixed", "update", "list", "rest", "kubernetes-idle", "kubernetes-busy"}

// loadFlags returns the flags that "bench keyspaces" and "bench etcd" share, together with a
// command's own flags. The same arguments thus give both commands the same load.
func loadFlags(own ...cli.Flag) []cli.Flag {
	return slices.Concat([]cli.Flag{
		cmdline.Text("load", "put", "`NAME` of each tenant's workload: "+strings.Join(loadNames, ", ")),
		cmdline.Text("rate", "", "`N` requests a second for each tenant, or max (default: max, or set by a Kubernetes load)"),
		cmdline.Text("clients", "64", "`N` concurrent requests: in total at full speed, or at most for each tenant with --rate"),
		cmdline.Text("duration", "20s", "how long to measure, a `DURATION`"),
		cmdline.Text("warmup", "2s", "how long to send before measuring, a `DURATION`"),
		cmdline.Text("keys", "", "`N` keys to store in each tenant first (default: 1000, or set by a Kubernetes load)"),
		cmdline.Text("value-size", "256", "value size in `BYTES`; a Kubernetes load has its own sizes"),
		cmdline.Text("watches", "", "`N` watches of each tenant, which divide its keys (default: 0, or set by a Kubernetes load)"),
		cmdline.Text("connections", "", "`N` connections of each tenant (default: 3 at full speed, 1 at a rate, or set by a Kubernetes load)"),
		cmdline.Text("key-prefix", "/flotilla-bench/", "`PREFIX` of the keys, followed by a random name for this run"),
		cmdline.Text("max-growth", "", "stop before a tenant grows by this `SIZE` (default: half of its free quota, unless it is temporary)"),
		cmdline.Toggle("compact", "let a Kubernetes load compact a tenant that is not temporary, which discards the history of ALL its keys"),
		cmdline.Text("metrics", "", "where to read the servers' CPU time and memory, `URL[,URL]`, or none (default: at each server)"),
	}, own, []cli.Flag{
		cmdline.Text("timeout", "10s", "how long to wait for each answer, a `DURATION`"),
		shell.OutputFlag(),
		cmdline.ConfigFlag(),
	})
}

// loadPlan is the load that loadFlags describe. The benchmark sends it to each tenant, which is a
// keyspace or an etcd cluster.
//
// In the embedded Config, Mix describes one tenant's keys, watches and connections. It also lists
// the kinds of requests, each with a Rate. If Paced is true, the rates are requests per second.
// Otherwise the load runs at full speed, and only the proportions of the rates matter. The two
// Kubernetes loads imitate a kube-apiserver, and bring their own rates and sizes.
//
// The plan is read from the flags in three steps: readMix chooses the mix by --load, readRate
// applies --rate to it, and checkMachine checks that this process can generate the load. Errors are
// not returned. s.Invalid and s.Refuse record them in the Settings, and s.Err reports them.
type loadPlan struct {
	workload.Config
	// runID is the random name of this run, and loadName is the value of --load.
	runID, loadName  string
	duration, warmup time.Duration
	// maxGrowth is the value of --max-growth, or 0 for the default.
	maxGrowth int64
	// mayCompact is the value of --compact, which permits the load to compact a tenant that existed
	// before the run.
	mayCompact bool
	// metricsURLs has the URLs in --metrics. findMetrics says that the flag is not given, so that
	// the metrics are read at each server.
	metricsURLs []string
	findMetrics bool
	// mode is the output format.
	mode string
}

func readLoadPlan(s *cmdline.Settings, sh *shell.Shell, tenants int) loadPlan {
	p := loadPlan{
		runID:       strings.ToLower(rand.Text()[:8]),
		loadName:    s.OneOf("load", loadNames...),
		mode:        shell.ReadOutput(s, sh),
		mayCompact:  s.On("compact"),
		duration:    s.Duration("duration", time.Millisecond, 24*time.Hour),
		warmup:      s.Duration("warmup", 0, time.Hour),
		metricsURLs: readMetricsURLs(s),
		findMetrics: !s.Given("metrics"),
	}
	p.Prefix = s.Text("key-prefix") + p.runID + "/"
	p.Clients = int(s.Number("clients", 1, 8192))
	p.Timeout = s.Duration("timeout", time.Millisecond, time.Hour)
	if s.Given("max-growth") {
		p.maxGrowth = s.Bytes("max-growth", 1, 1<<40)
	}

	p.readMix(s)
	p.readRate(s, tenants)
	if !p.Paced {
		// At full speed, default to one connection for each node of a typical cluster.
		p.Mix.Connections = cmp.Or(p.Mix.Connections, 3)
	}

	p.Mix.Connections = cmp.Or(p.Mix.Connections, 1)
	if p.mayCompact && !p.hasCompactions() {
		s.Invalid(s.Find("compact"), "only a Kubernetes load without --rate compacts")
	}
	if s.Err() == nil {
		p.checkMachine(s, int64(tenants))
	}
	return p
}

func (p *loadPlan) readMix(s *cmdline.Settings) {
	mix := workload.Mix{Keys: 1000, ValueBytes: int(s.Bytes("value-size", 0, 1<<20))}
	switch p.loadName {
	case "put":
		mix.Requests = []workload.Request{{Kind: workload.Put, Rate: 1}}
	case "get":
		mix.Requests = []workload.Request{{Kind: workload.Get, Rate: 1}}
	case "mixed":
		mix.Requests = []workload.Request{{Kind: workload.Put, Rate: 1}, {Kind: workload.Get, Rate: 1}}
	case "update":
		mix.Requests = []workload.Request{{Kind: workload.Update, Rate: 1}}
	case "list":
		mix.Requests = []workload.Request{{Kind: workload.List, Rate: 1}}
		// Put all keys under one prefix, so that each list covers them all.
		mix.Resources = 1
	case "rest":
		// This load sends no requests. It measures tenants at rest.
		p.Paced = true
	case "kubernetes-idle":
		mix, p.Paced = workload.KubernetesIdle(), true
	case "kubernetes-busy":
		mix, p.Paced = workload.KubernetesBusy(), true
	}

	if strings.HasPrefix(p.loadName, "kubernetes") && s.Given("value-size") {
		s.Invalid(s.Find("value-size"), "the load %s has its own sizes", p.loadName)
	}
	// s.Number returns 0 for a flag that is not given, and the mix then keeps its own value.
	mix.Keys = cmp.Or(int(s.Number("keys", 1, 10_000_000)), mix.Keys)
	mix.Connections = cmp.Or(int(s.Number("connections", 1, 2048)), mix.Connections)
	if s.Given("watches") {
		mix.Watches = int(s.Number("watches", 0, 65536))
	}

	p.Mix = mix
	if mix.Watches == 0 {
		// Progress requests are sent on watches, and there are none.
		p.Mix = mix.Without(workload.Progress)
	}
}

func (p *loadPlan) readRate(s *cmdline.Settings, tenants int) {
	if !s.Given("rate") {
		return
	}
	// --rate scales all requests of the mix, so leave out two kinds that must not be sped up.
	// Frequent compactions would remove revisions that lists and watches still need. Granted leases
	// would pile up and outlive the run. Since etcd revokes only a limited number of leases a
	// second, the leases of its other clients would then expire late.
	p.Mix = p.Mix.Without(workload.Compact).Without(workload.Grant)
	x := s.Find("rate")
	switch rate, err := strconv.ParseFloat(strings.TrimSpace(x.Value), 64); {
	case p.loadName == "rest":
		s.Invalid(x, "the load rest sends no requests")
	case x.Value == "max":
		p.Paced = false
	case err != nil || !(rate >= 0.001):
		// The negated comparison also refuses NaN.
		s.Invalid(x, "%q is neither max nor a number from 0.001; for no requests, use --load rest", x.Value)
	case rate*float64(tenants) > maxRate:
		s.Invalid(x, "it counts for each tenant, and all together may have %d; for full speed, use max", maxRate)
	default:
		p.Mix, p.Paced = p.Mix.AtRate(rate), true
	}
}

func (p *loadPlan) hasCompactions() bool {
	return slices.ContainsFunc(p.Mix.Requests, func(r workload.Request) bool {
		return r.Kind == workload.Compact
	})
}

// checkMachine refuses a load that exceeds this process's open files or memory, because a crash
// would leave keys and keyspaces behind.
func (p *loadPlan) checkMachine(s *cmdline.Settings, tenants int64) {
	// These are estimates of the memory for one connection, watch and key. They include the garbage
	// that the collector has not freed yet.
	const connectionBytes, watchBytes, keyBytes = 128 << 10, 512, 32
	connections := tenants * int64(p.Mix.Connections)
	if need, have := connections+reservedFiles, int64(runtimeutil.OpenFiles()); need > have {
		s.Refuse("%d connections need %d open files, and this process may have %d: raise ulimit -n, or lower --connections",
			connections, need, have)
	}

	// message is the size of one request or answer. The answer to a list holds a whole page
	// of values.
	message := int64(p.Mix.ValueBytes)
	if p.loadName == "list" {
		message *= int64(min(p.Mix.Keys, workload.DefaultPage))
	}

	// Add up the connections, the watches and keys of each tenant, and four times the size of a
	// message for each request in flight.
	need := connections*connectionBytes + tenants*int64(p.Mix.Watches*watchBytes+p.Mix.Keys*keyBytes) +
		4*int64(p.Clients)*message
	if have, origin := runtimeutil.Memory(); need > have {
		s.Refuse("this load needs about %s of memory here, and may use %s (%s): lower --connections, --keys, --value-size, --watches or --clients",
			progress.Size(need), progress.Size(have), origin)
	}
}
