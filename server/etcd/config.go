package etcd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"flotilla/internal/link"
	"flotilla/internal/sys/runtimeutil"
	"flotilla/quictransport/pki"
	"flotilla/server/audit"
	"flotilla/server/keyspaces"
)

// DefaultKeyspace is the keyspace of a client that names none.
const DefaultKeyspace = "default"

// DefaultProgressInterval is the default of Config.ProgressInterval, the same as in etcd.
const DefaultProgressInterval = 10 * time.Minute

// DefaultSlowRequest is the duration from which etcd, too, warns of a request.
const DefaultSlowRequest = 100 * time.Millisecond

// Config says how a Server serves. The zero value serves TLS within DefaultLimits.
type Config struct {
	// Plain serves without TLS, so that every process of the machine reaches every keyspace. It
	// needs a loopback listener.
	Plain bool
	// UnsafePlain serves without TLS on any listener. Keys, passwords and tokens cross the network
	// in the clear. Its callers count as having no certificate, so they reach only keyspaces that
	// have Auth on or are marked as open.
	UnsafePlain bool
	// Passwords lets clients connect over TLS without a certificate. They too reach only keyspaces
	// that have Auth on or are marked as open.
	Passwords bool
	// Certificate, if set, is shown to clients in place of the node's, unless they dial a host that
	// only the node's covers.
	Certificate *pki.ServerCertificate
	// CertificateDir, if set, has server certificates of single keyspaces, as KEYSPACE.crt and
	// KEYSPACE.key. A client that dials a host name of one is shown that certificate, and reaches
	// that keyspace.
	CertificateDir string
	// Limits bound what clients may ask for.
	Limits Limits
	// ElectionTimeout is that of the host, by default one second. The waits for a leader and for an
	// outcome follow from it.
	ElectionTimeout time.Duration
	// ProgressInterval is the time between notifications to an idle watch that asks for them, by
	// default DefaultProgressInterval. As in etcd, it is at least 100 ms.
	ProgressInterval time.Duration
	// Wrote, if set, is called with the outcome of each proposal. The method server.Server.Wrote
	// fits. It must not block.
	Wrote func(began time.Time, err error)
	// Read, if set, is called with the duration of each read of keys. Refused, if set, is called
	// with the name of a limit each time that the limit refuses something to a keyspace's client.
	// The methods of server.Server with these names fit. They must not block.
	Read    func(took time.Duration)
	Refused func(limit string)
	// Logger logs slow requests, refused connections, and clients whose access is set up wrongly.
	// If it is nil, nothing is logged.
	Logger *slog.Logger
	// Audit, if set, records logins, changes of users, snapshots, refusals, and the writes of
	// keyspaces that ask for it.
	Audit *audit.Log
	// CutOffAfter is how long the node serves without contact with the cluster, as in
	// server.Config.
	CutOffAfter time.Duration
	// SlowRequest is the duration from which a request is recorded and logged as slow, by default
	// DefaultSlowRequest.
	SlowRequest time.Duration
	// LogNoKeys leaves the keys of slow requests out of the log.
	LogNoKeys bool
	// Links forwards the requests of keyspaces that follow a source to that source. The flotilla
	// program sets it. If it is nil, such requests are refused.
	Links *link.Manager
}

// Limits bound what one node does for its clients. A zero field has the value of DefaultLimits. The
// clients of a keyspace share its limits, so a tenant gains nothing from more connections or
// certificates. One connection may use half of KeyspaceRequests, KeyspaceStreams and KeyspaceBytes.
// The upper half of Calls and Bytes is kept for keyspaces that use little.
type Limits struct {
	// RequestBytes is the size of one request, at most MaxRequestBytes.
	RequestBytes int
	// TxnOps is the number of comparisons of a transaction, and of operations in each branch.
	TxnOps int
	// Connections is the number of all connections. It is lowered to three eighths of the limit on
	// open files, and KeyspaceConnections then to half of that.
	Connections int
	// Calls is the number of all requests in progress. The same limit applies separately to all
	// streams.
	Calls int
	// Bytes is the size of all requests in progress. The same limit applies separately to all
	// unread responses.
	Bytes int
	// KeyspaceConnections is the number of connections of one keyspace: those with its
	// certificates, and those that it has let in otherwise.
	KeyspaceConnections int
	// KeyspaceRequests is the number of one keyspace's requests in progress.
	KeyspaceRequests int
	// KeyspaceStreams is the number of one keyspace's streams, waiting locks and campaigns.
	KeyspaceStreams int
	// KeyspaceWatches is the number of one keyspace's watches. Each KiB of a watch's keys counts as
	// one more.
	KeyspaceWatches int
	// KeyspaceBytes is the size of one keyspace's requests in progress. It also bounds the
	// responses that its clients have yet to read.
	KeyspaceBytes int
	// KeyspaceWrites is the number of one keyspace's puts, deletes and writing transactions that
	// this node proposes at a time. Further ones wait in order. That caps the rate of every
	// keyspace: with 10, and commits that take 5 ms, it is 2,000 writes a second through this node.
	// By default a keyspace is throttled only while it competes with others for the processors.
	KeyspaceWrites int
}

// MaxRequestBytes is the largest request that a keyspace's log takes.
const MaxRequestBytes = keyspaces.MaxRequestBytes

// DefaultLimits returns the limits of a zero Config. RequestBytes and TxnOps are etcd's.
func DefaultLimits() Limits {
	request := keyspaces.DefaultRequestLimits()
	return Limits{
		RequestBytes:        int(request.Bytes),
		TxnOps:              int(request.TxnOps),
		Connections:         32768,
		Calls:               1 << 18,
		Bytes:               1 << 30,
		KeyspaceConnections: 2048,
		KeyspaceRequests:    8192,
		KeyspaceStreams:     8192,
		KeyspaceWatches:     65536,
		KeyspaceBytes:       256 << 20,
	}
}

// complete fills in the defaults and checks the result.
func (c *Config) complete() error {
	limits, defaults := &c.Limits, DefaultLimits()
	for limit, standard := range map[*int]int{
		&limits.RequestBytes:        defaults.RequestBytes,
		&limits.TxnOps:              defaults.TxnOps,
		&limits.Connections:         defaults.Connections,
		&limits.KeyspaceConnections: defaults.KeyspaceConnections,
		&limits.KeyspaceRequests:    defaults.KeyspaceRequests,
		&limits.KeyspaceStreams:     defaults.KeyspaceStreams,
		&limits.KeyspaceBytes:       defaults.KeyspaceBytes,
		&limits.KeyspaceWatches:     defaults.KeyspaceWatches,
		&limits.KeyspaceWrites:      defaults.KeyspaceWrites,
		&limits.Calls:               defaults.Calls,
		&limits.Bytes:               defaults.Bytes,
	} {
		*limit = cmp.Or(*limit, standard)
		if *limit < 0 {
			return errors.New("etcd: a limit is negative")
		}
	}

	// The largest request must fit into the log, into its keyspace's limit, and into the half of
	// Bytes that is not kept for keyspaces that use little.
	if upperBound := min(MaxRequestBytes, limits.KeyspaceBytes, limits.Bytes/2); limits.RequestBytes > upperBound {
		return fmt.Errorf("etcd: RequestBytes is %d, but MaxRequestBytes, KeyspaceBytes and Bytes allow %d",
			limits.RequestBytes, upperBound)
	}

	c.Plain = c.Plain || c.UnsafePlain
	if c.Plain && (c.Certificate != nil || c.CertificateDir != "") {
		return errors.New("etcd: a Certificate needs TLS")
	}

	limits.fitFiles(runtimeutil.OpenFiles())
	if c.ElectionTimeout <= 0 {
		c.ElectionTimeout = time.Second
	}
	if c.SlowRequest <= 0 {
		c.SlowRequest = DefaultSlowRequest
	}
	c.ProgressInterval = max(cmp.Or(c.ProgressInterval, DefaultProgressInterval), 100*time.Millisecond)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return nil
}

// fitFiles lowers the limits on connections for a process that may open the given number of files.
// Connections get three eighths of the files. Elsewhere, handshakes get one eighth, and anonymous
// connections a sixteenth. The rest is for the keyspaces' files, the log, snapshots and
// health checks.
func (l *Limits) fitFiles(files int) {
	if upperBound := max(files/8*3, 2); l.Connections > upperBound {
		l.Connections = upperBound
		l.KeyspaceConnections = min(l.KeyspaceConnections, upperBound/2)
	}
}

// messageBytes is the largest message that is read. As in etcd, a request somewhat above
// RequestBytes is read and then refused.
func (c *Config) messageBytes() int { return c.Limits.RequestBytes + 512<<10 }

// requestTimeout bounds one proposal or query: time for a slow disk and two elections, as in etcd.
func (c *Config) requestTimeout() time.Duration { return 5*time.Second + 2*c.ElectionTimeout }

// leaderWait is how long a keyspace may be leaderless before clients that require a leader
// are told.
func (c *Config) leaderWait() time.Duration { return 3 * c.ElectionTimeout }
