package serve

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server"
	"flotilla/server/audit"

	"github.com/urfave/cli/v2"
)

// defaultHTTP is the default address of a node's HTTP port. The command serve listens there, and
// the command health connects there.
const defaultHTTP = "127.0.0.1:7480"

// Flags returns the flags of the command serve. The command "config print" shows the same settings.
func Flags() []cli.Flag {
	return append([]cli.Flag{
		cmdline.Text("node-id", "", "this node's `ID`, 1 or more; required on the first start"),
		cmdline.Text("data", "./flotilla-data", "data `DIR`, made with mode 0700"),
		cmdline.Text("listen", "127.0.0.1:7400", "UDP `HOST:PORT` for peers and native clients"),
		cmdline.Text("advertise", "", "`HOST:PORT` that others dial (default: as in --initial-cluster, else --listen)"),
		cmdline.Text("zone", "", "`NAME` of the rack or availability zone that this node is in; voters are spread over the zones"),
		cmdline.Text("http", defaultHTTP, "TCP `HOST:PORT` of the HTTP API, health, metrics and dashboard"),
		cmdline.Toggle("http-tls",
			"serve HTTPS with the node's certificate; clients need a certificate or the token of --http-token-file, "+
				"except for status and metrics on a loopback address"),
		cmdline.Text("http-token-file", "", "`FILE` with the bearer token that HTTP requests must carry, mode 0600"),
		cmdline.Toggle("unsafe-trust-local",
			"let every local process read and write without a credential: "+
				"all keyspaces at a loopback --etcd-listen without TLS, and kv at a loopback --http"),
		cmdline.Text("cluster", "flotilla", "`NAME` of the cluster; must match the certificates"),
		cmdline.Text("initial-cluster", "",
			"nodes of a new cluster, at its first start: `1=h:p,2=h:p,3=h:p`, the same at every node; later, the same nodes at new addresses"),
		cmdline.Toggle("bootstrap", "create a one-node cluster at the first start; remove the flag afterwards"),
		cmdline.Text("join", "", "join an existing cluster at the first start: `h:p[,h:p]` of members"),
		cmdline.Text("join-token-file", "",
			"`FILE` with a token of 'flotilla member token', mode 0600: gets the node its certificate when it joins"),
		cmdline.Text("start-empty", "",
			"`ID:LABEL`: node ID sets its data aside in DATA/aside, and continues as at a first start; each label, such as the date, acts once"),
		cmdline.Text("groups", "4", "`N` Raft groups for 'flotilla kv', a simple store that keyspaces do not use; read only at the cluster's first start"),
		cmdline.Text("replication", "3", "`N` voters per group at the cluster's first start; 'cluster set' changes it later"),
		cmdline.Text("tls-dir", "", "`DIR` with ca.crt, node.crt, node.key (default: DATA/tls)"),
		cmdline.Toggle("tls-wait", "at the start, wait for the renewal of an expired certificate instead of exiting; the systemd unit sets it"),
		cmdline.Text("heartbeat", "100ms", "interval of heartbeats, a `DURATION`"),
		cmdline.Text("election-timeout", "1s", "how long a leader may be silent before it is replaced, a `DURATION`"),
		cmdline.Text("memory", "auto",
			"`SIZE` of the memory that the node may use; auto: GOMEMLIMIT, its cgroup's limit, or 3/4 of the machine"),
		cmdline.Text("snapshot-threshold", "64MiB", "`SIZE` of a group's log after which its state is written as a snapshot"),
		cmdline.Text("snapshot-chunk", "256KiB", "`SIZE` of the chunks of snapshots"),
		cmdline.Text("snapshot-rate", "auto", "`SIZE` per second at which snapshots are written and sent; auto adapts to the load"),
		cmdline.Text("scrub-interval", "1h", "time between two passes over all files that look for damage, a `DURATION`; 0 is never"),
		cmdline.Text("check-interval", "1h", "time between two comparisons of a changed group's replicas, a `DURATION`; 0 is off"),
		cmdline.Text("drain-timeout", "10s", "how long shutdown on SIGTERM or SIGINT may take, a `DURATION`; a second signal stops immediately"),
		cmdline.Text("leave-closed", "", "keyspaces that this node neither opens nor serves, `NAME[,NAME]`; their data stays"),
		cmdline.Text("log-level", "info", "`LEVEL`: debug, info, warn or error"),
		cmdline.Text("log-format", "text", "`FORMAT` of the log on stderr: text or json"),
		cmdline.Text("cut-off-after", "auto",
			"how long to serve without a leader of group 0, a `DURATION`; 0 is forever; auto: stop only after 5m without contact with any peer"),
		cmdline.Text("audit-log", "", "`DIR` for the audit log: administrative changes, logins, changes of users, refusals"),
		cmdline.Text("audit-log-size", "100MiB", "`SIZE` at which each of the audit log's three files is rotated"),
		cmdline.Text("audit-log-files", strconv.Itoa(audit.DefaultFiles), "keep `N` rotated copies of each audit file"),
		cmdline.Toggle("debug", "serve pprof under /debug/pprof/"),
		cmdline.ConfigFlag(),
	}, etcdFlags()...)
}

// FlagsShowing returns the flags of serve for another command that takes a node's settings. Only
// the named flags appear in that command's help.
func FlagsShowing(names ...string) []cli.Flag {
	flags := Flags()
	for _, f := range flags {
		hidden := !slices.Contains(names, f.Names()[0])
		switch f := f.(type) {
		case *cli.StringFlag:
			f.Hidden = hidden
		case *cli.BoolFlag:
			f.Hidden = hidden
		}
	}
	return flags
}

// options holds the parsed settings of the command serve. readOptions builds it from a
// cmdline.Settings, which has the text of each setting and says where that text came from.
type options struct {
	// flags lists the node's flags for a debug bundle (node.Config.Flags).
	flags func() any
	// checksOff names the flags that have turned a check for damage off (node.Config.ChecksOff).
	checksOff []string
	// reusesNames is set by `flotilla dev` (node.Config.ReusesNames).
	reusesNames bool
	// logStalled reports whether the reader of the log has stalled (node.Config.LogStalled).
	logStalled func() bool

	version server.Version
	node    flotilla.Config
	http    httpOptions
	etcd    etcdOptions
	memory  nodeMemory
	// trustsLocal says that a process on this machine needs no credential at a loopback port.
	trustsLocal bool
	// waitsForRenewal says that a certificate which is not valid at this time does not end a start.
	waitsForRenewal bool
	// drain is how long a shutdown may take.
	drain     time.Duration
	logLevel  slog.Level
	logFormat string
	// cutOffAfter is how long the node serves without a leader of group 0. It is 0 for "auto", and
	// negative for "forever".
	cutOffAfter time.Duration
	// auditDir is the directory of the audit log, or empty if there is no such log.
	auditDir string
	audit    audit.Options
}

// httpOptions configure the node's HTTP port.
type httpOptions struct {
	addr      string
	tls       bool
	tokenFile string
	debug     bool
}

// readOptions parses and checks the settings of serve. Methods such as s.Duration and s.Bytes take
// a flag's name, and its least and greatest value. They return no error, but record it in s.
// s.Invalid and s.Refuse record an error too. The caller must check s for errors before it uses
// the result.
func readOptions(s *cmdline.Settings) options {
	o := options{
		node: flotilla.Config{
			Dir:             s.Text("data"),
			Listen:          s.Address("listen"),
			Advertise:       s.Address("advertise"),
			HTTPAddr:        s.Address("http"),
			NodeID:          flotilla.NodeID(s.Number("node-id", 1, uint64(wire.MaxNodeID))),
			InitialCluster:  shell.ReadInitialCluster(s),
			Bootstrap:       s.On("bootstrap"),
			TLSDir:          s.Text("tls-dir"),
			Heartbeat:       s.Duration("heartbeat", time.Millisecond, time.Hour),
			ElectionTimeout: s.Duration("election-timeout", time.Millisecond, time.Hour),
		},
		drain:     s.Duration("drain-timeout", 0, time.Hour),
		logFormat: s.OneOf("log-format", "text", "json"),
	}
	// This call only checks the cluster's name. readFirstStart stores the name in o.node.
	shell.ReadClusterName(s)
	if x := s.Find("zone"); x.Value != "" {
		if err := catalog.CheckZone(x.Value); err != nil {
			s.Invalid(x, "%v", err)
		}
		o.node.Zone = x.Value
	}

	o.trustsLocal = s.On("unsafe-trust-local")
	o.etcd = readEtcdOptions(s)
	refuseOpenLoopback(s, o)
	readFirstStart(s, &o.node)
	o.node.TLSDir = cmp.Or(o.node.TLSDir, filepath.Join(o.node.Dir, "tls"))
	// The error can be ignored, because OneOf has already recorded an unknown level in s.
	_ = o.logLevel.UnmarshalText([]byte(s.OneOf("log-level", cmdline.FlagWords("log-level")...)))
	o.http = httpOptions{
		addr:      o.node.HTTPAddr,
		tls:       s.On("http-tls"),
		debug:     s.On("debug"),
		tokenFile: s.Text("http-token-file"),
	}
	o.memory, o.node.LeaveClosed = readMemory(s), readLeaveClosed(s)
	readAuditAndCutOff(s, &o)
	readSnapshotsAndChecks(s, &o)
	if o.node.Dir == "" {
		s.Refuse("--data is empty")
	}

	refuseWildcard(s, o.node)
	refuseExposedHTTP(s, o.http)
	// A timeout below the least that is allowed has been reported above.
	if o.node.ElectionTimeout >= time.Millisecond && o.node.ElectionTimeout < 3*o.node.Heartbeat {
		s.Invalid(s.Find("election-timeout"), "%v is less than three heartbeats of %v",
			o.node.ElectionTimeout, o.node.Heartbeat)
	}
	return o
}

// readSnapshotsAndChecks reads into o how snapshots are made, and how often the node looks for
// damage.
func readSnapshotsAndChecks(s *cmdline.Settings, o *options) {
	o.node.SnapshotThreshold = s.Bytes("snapshot-threshold", 64<<10, 1<<40)
	o.node.SnapshotChunk = s.Bytes("snapshot-chunk", 4<<10, 4<<20)
	if s.Text("snapshot-rate") != "auto" {
		o.node.SnapshotRate = s.Bytes("snapshot-rate", 64<<10, 1<<40)
	}

	o.waitsForRenewal = s.On("tls-wait")
	o.node.ScrubInterval = s.Duration("scrub-interval", 0, 10_000*time.Hour)
	if o.node.ScrubInterval == 0 {
		// In Config, 0 means the default and a negative interval means never.
		o.node.ScrubInterval = -1
		o.checksOff = append(o.checksOff, "--scrub-interval")
	}

	o.node.CheckInterval = s.Duration("check-interval", 0, 10_000*time.Hour)
	if o.node.CheckInterval == 0 {
		o.checksOff = append(o.checksOff, "--check-interval")
	}
}

// readAuditAndCutOff reads the settings of the audit log, and --cut-off-after, into o.
func readAuditAndCutOff(s *cmdline.Settings, o *options) {
	o.auditDir = s.Text("audit-log")
	o.audit = audit.Options{
		FileBytes: s.Bytes("audit-log-size", 64<<10, 1<<40),
		Files:     int(s.Number("audit-log-files", 1, 1000)),
	}
	x := s.Find("cut-off-after")
	if x.Value == "auto" {
		return
	}
	o.cutOffAfter = s.Duration("cut-off-after", 0, 10_000*time.Hour)
	if o.cutOffAfter == 0 {
		o.cutOffAfter = -1 // The flag's 0 means forever, but the field's 0 means auto.
	}
	// A shorter time would shut clients out during an ordinary election.
	if o.cutOffAfter > 0 && o.cutOffAfter < 5*o.node.ElectionTimeout {
		s.Invalid(x, "%v is less than five election timeouts of %v", o.cutOffAfter, o.node.ElectionTimeout)
	}
}

// readFirstStart reads the settings that matter at a node's first start. It copies a setting into c
// only if the user gave it. On a restart, a default could contradict the value that the node
// has stored.
func readFirstStart(s *cmdline.Settings, c *flotilla.Config) {
	if s.Given("cluster") {
		c.Cluster = s.Text("cluster")
	}
	hasValue := func(name string) bool { return s.Given(name) && s.Text(name) != "" }
	groups := s.Number("groups", 1, 10_000)
	if hasValue("groups") {
		c.Groups = int(groups)
	}
	replication := s.Number("replication", 1, 9)
	if hasValue("replication") {
		c.Replication = int(replication)
	}

	c.Join = s.Addresses("join")
	c.StartEmpty = readStartEmpty(s, c.NodeID, c.Dir)
	x := s.Find("bootstrap")
	if c.Bootstrap && len(c.InitialCluster) > 0 {
		s.Invalid(x, "give --initial-cluster or --bootstrap, not both")
	}
	settleJoin(s, c)

	if x := s.Find("join-token-file"); x.Value != "" {
		token, err := readJoinToken(x.Value)
		if err != nil {
			s.Invalid(x, "%v", err)
		}
		c.JoinToken = token
	}
}

// settleJoin handles --join beside a setting that founds a cluster. That is valid only together
// with --start-empty, and --join is then meant for the node which that flag names.
func settleJoin(s *cmdline.Settings, c *flotilla.Config) {
	founds := c.Bootstrap || len(c.InitialCluster) > 0
	switch {
	case len(c.Join) == 0 || !founds:
	case c.StartEmpty != "": // Open lets Join override the others
	case s.Find("start-empty").Value != "":
		c.Join = nil
	default:
		s.Invalid(s.Find("join"),
			"--join is for an existing cluster, and --initial-cluster and --bootstrap start a new one: give only one of them")
	}
}

// refuseWildcard refuses --bootstrap if the node listens on a wildcard address such as 0.0.0.0 and
// advertises no other, because other nodes could not dial it.
func refuseWildcard(s *cmdline.Settings, c flotilla.Config) {
	_, _, err := net.SplitHostPort(c.Listen)
	if err == nil && c.Bootstrap && c.Advertise == "" && shell.DialableHost(c.Listen) == "" {
		s.Invalid(s.Find("listen"), "nobody can dial %s: say what others dial with --advertise HOST:PORT", c.Listen)
	}
}

// refuseOpenLoopback refuses an etcd port that would give every local process all keyspaces, unless
// the operator has asked for that. The node does not turn TLS on by itself. That would lock out the
// port's plain clients, one node after another, while every node looks healthy.
func refuseOpenLoopback(s *cmdline.Settings, o options) {
	if c := o.etcd.config; c.Plain && !c.UnsafePlain && !o.trustsLocal {
		s.Invalid(s.Find("etcd-listen"), "%s is a loopback address: add --etcd-tls, so that clients need a certificate, "+
			"or --unsafe-trust-local, so that every local process reaches every keyspace", o.etcd.addr)
	}
}

// refuseExposedHTTP requires TLS or a token unless HTTP listens on loopback.
func refuseExposedHTTP(s *cmdline.Settings, h httpOptions) {
	if h.addr == "" { // A blank address would listen on all interfaces, on a random port.
		s.Invalid(s.Find("http"), "the address is blank: give HOST:PORT, or leave the setting out for %s",
			s.Default("http"))
		return
	}
	if shell.IsLoopback(h.addr) || h.tls || h.tokenFile != "" {
		return
	}
	s.Invalid(s.Find("http"), "%s is not loopback: add --http-tls or --http-token-file FILE", h.addr)
}

// readLeaveClosed returns the keyspaces that --leave-closed names. The node neither opens nor
// serves them, but keeps their data.
func readLeaveClosed(s *cmdline.Settings) []string {
	x := s.Find("leave-closed")
	names := cmdline.SplitList(x.Value)
	for _, name := range names {
		if err := catalog.CheckKeyspaceName(name); err != nil {
			s.Invalid(x, "%v", err)
		}
	}
	return names
}

// flagsDocument returns a function that lists the node's flags for a debug bundle. The log level is
// the only flag that can change while the node runs, so the function takes its current value
// from level.
func flagsDocument(all []cmdline.Setting, level slog.Leveler) func() any {
	return func() any {
		flags := map[string]any{}
		for _, x := range all {
			if x.Name == "log-level" {
				x.Value = strings.ToLower(level.Level().String())
			} else if strings.Contains(x.Name, "token") && x.Value != "" {
				// The flag should be the path of a file, but someone may have given the
				// token itself.
				x.Value = "[redacted]"
			}
			flags[x.Name] = map[string]any{"value": x.Value, "from": x.Origin}
		}
		return flags
	}
}

// readJoinToken returns the join token in file, which holds the output of "flotilla member token",
// as plain text or as JSON.
func readJoinToken(file string) (string, error) {
	token, err := shell.ReadSecret("join token", "--join-token-file", file)
	if err != nil {
		return "", err
	}
	if strings.HasPrefix(token, "{") {
		var printed struct{ Token string }
		if err := json.Unmarshal([]byte(token), &printed); err != nil {
			return "", fmt.Errorf("join token %s: not the JSON of 'member token': %w", file, err)
		}
		token = printed.Token
	}
	if err := shell.CheckToken(token); err != nil {
		return "", fmt.Errorf("join token %s: %w", file, err)
	}
	_, err = pki.ParseJoinToken(token)
	return token, err
}
